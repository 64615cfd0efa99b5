//! `operator dr switchover`: connects to both clusters, sets up signal handling, and runs the
//! session.
//!
//! `old` is the primary before the switchover, and `new` the one after it. `operator` is the token
//! for requests to a secondary, and `set_id` the ID that a primary and its secondaries share.

use super::{connect, flags::Switchover, session::SwitchoverSession};
use crate::{CliError, CommandContext, options::RunCommand, signals::catch_signals};

impl RunCommand for Switchover {
    fn run(mut self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        let (old, caller) = connect::primary(cx, "A switchover")?;
        let operator = connect::token(cx, self.dr_token.take(), "-dr-token")?;
        let new = connect::secondary(cx, &self.secondary, &self.secondary.address)?;
        let mut session = SwitchoverSession {
            cx,
            flags: self,
            old,
            new,
            caller,
            operator,
            policies: Vec::new(),
            set_id: String::new(),
            interrupted: catch_signals()?,
        };

        let outcome = session.run();
        session.delete_policies();
        outcome
    }
}
