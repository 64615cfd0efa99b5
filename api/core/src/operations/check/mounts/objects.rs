//! Reads the roles and other objects of mounts, through their endpoints.

use serde_json::Value;

use crate::{
    operations::check::{
        inspector::{Inspector, NotChecked},
        rule::{Findings, operand, strongroom},
    },
    state::mounts::Mount,
};

/// The types of the mounts that a rule is about.
#[derive(Clone, Copy)]
pub(super) enum MountTypes {
    Auth(&'static [&'static str]),
    Engine(&'static str),
}

impl MountTypes {
    pub(super) fn mounts<'c>(
        self,
        cluster: &'c Inspector<'_>,
        findings: &mut Findings,
    ) -> Result<Vec<&'c Mount>, NotChecked> {
        let mut mounts = cluster.visible_mounts(findings, matches!(self, Self::Auth(_)))?;
        mounts.retain(|mount| match self {
            Self::Auth(types) => types.contains(&mount.kind.as_str()),
            Self::Engine(kind) => mount.kind == kind,
        });
        Ok(mounts)
    }

    /// Calls [`visit_folder`] for each mount.
    pub(super) async fn visit(
        self,
        cluster: &Inspector<'_>,
        findings: &mut Findings,
        folder: &str,
        mut visit: impl FnMut(&MountObject<'_>, &mut Findings) + Send,
    ) -> Result<(), NotChecked> {
        for mount in self.mounts(cluster, findings)? {
            visit_folder(cluster, findings, mount, folder, &mut visit).await;
        }
        Ok(())
    }
}

pub(super) struct MountObject<'m> {
    pub(super) mount: &'m Mount,
    pub(super) name: &'m str,
    /// Relative to the mount.
    path: String,
    data: Value,
}

impl MountObject<'_> {
    pub(super) fn full_path(&self) -> String {
        format!("{}{}", self.mount.path, self.path)
    }

    pub(super) fn field(&self, name: &str) -> &Value {
        self.data.get(name).unwrap_or(&Value::Null)
    }

    pub(super) fn text(&self, name: &str) -> &str {
        self.field(name).as_str().unwrap_or_default()
    }

    pub(super) fn list(&self, name: &str) -> Vec<&str> {
        let items = self.field(name).as_array().into_iter().flatten();
        items.filter_map(Value::as_str).collect()
    }

    pub(super) fn command(&self, verb: &str, arguments: &str) -> String {
        format!("{} {arguments}", command(self.mount, verb, &self.path))
    }
}

/// The command `verb` for a path in `mount`.
pub(super) fn command(mount: &Mount, verb: &str, path: &str) -> String {
    let path = operand(&format!("{}{path}", mount.local_path()));
    format!("{} {path}", strongroom(&mount.namespace, verb))
}

/// Calls `visit` with each object in `folder`, and notes what cannot be read as not checked.
pub(super) async fn visit_folder(
    cluster: &Inspector<'_>,
    findings: &mut Findings,
    mount: &Mount,
    folder: &str,
    mut visit: impl FnMut(&MountObject<'_>, &mut Findings) + Send,
) {
    let local_folder = format!("{}{folder}", mount.local_path());
    let names = cluster.list_in(&mount.namespace, &local_folder).await;
    for name in &findings.checked(names).unwrap_or_default() {
        let data = cluster
            .read_in(&mount.namespace, &format!("{local_folder}/{name}"))
            .await;
        if let Some(data) = findings.checked(data).flatten() {
            let path = format!("{folder}/{name}");
            visit(
                &MountObject {
                    mount,
                    name,
                    path,
                    data,
                },
                findings,
            );
        }
    }
}
