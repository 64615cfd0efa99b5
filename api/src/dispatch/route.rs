//! Routing: which endpoint a path names.

use strongroom_kit::{Operation, Row, Where, Who};

use crate::{
    state::core::Core,
    sys::{self, Table},
};

/// What is known of an endpoint before the request is carried out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Facts {
    pub(crate) who: Who,
    pub(crate) runs: Where,
    pub(crate) only_reads: bool,
    pub(crate) may_be_repeated: bool,
    pub(crate) takes_bytes: bool,
    pub(crate) answers_head: bool,
}

impl Facts {
    fn of(row: Option<&Row>, operation: Operation) -> Self {
        match row {
            Some(row) => Self {
                who: row.who,
                runs: row.runs,
                only_reads: row.only_reads,
                may_be_repeated: row.may_be_repeated,
                takes_bytes: row.takes_bytes,
                answers_head: row.answers_head,
            },
            // Whoever knows the mount says what is wrong.
            None => Self {
                who: Who::Capable,
                runs: Where::Anywhere,
                only_reads: !operation.is_write(),
                may_be_repeated: true,
                takes_bytes: false,
                answers_head: false,
            },
        }
    }
}

/// What there is to know about the endpoint at `path`, as far as this node knows the mounts: with a sealed node's, only `sys`.
pub(crate) fn facts(core: Option<&Core>, operation: Operation, path: &str) -> Facts {
    if let Some(inside) = path.strip_prefix("sys/") {
        let row = sys::TABLE.row(operation, inside).ok();
        // Where a node answers for itself, it also says what it does not do.
        let others = || {
            Operation::ALL
                .into_iter()
                .filter_map(|other| sys::TABLE.row(other, inside).ok())
        };
        let row = row.or_else(|| others().find(|row| row.runs == Where::Here));
        return Facts::of(row, operation);
    }
    let known = core.map(|core| core.mounts().known());
    let row = known.as_ref().and_then(|table| {
        let (mount, inside) = table.route(path)?;
        Table::of(mount)?.row(operation, inside).ok()
    });
    Facts::of(row, operation)
}
