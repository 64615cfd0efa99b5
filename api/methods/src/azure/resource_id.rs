//! Resource IDs: `/subscriptions/ID/resourceGroups/NAME/providers/NAMESPACE/TYPE/NAME`, with more types and names for a child resource.

pub(super) const IDENTITY: &str = "userAssignedIdentities";
pub(super) const MACHINE: &str = "virtualMachines";
pub(super) const SCALE_SET: &str = "virtualMachineScaleSets";

pub(super) struct ResourceId<'a> {
    pub(super) subscription: &'a str,
    pub(super) group: &'a str,
    pub(super) namespace: &'a str,
    /// Of the top-level resource.
    kind: &'a str,
    pub(super) name: &'a str,
    /// Types and names, in turns.
    children: Vec<&'a str>,
}

impl<'a> ResourceId<'a> {
    pub(super) fn parse(id: &'a str) -> Option<Self> {
        let parts: Vec<_> = id.split('/').collect();
        let [
            "",
            subscriptions,
            subscription,
            groups,
            group,
            providers,
            namespace,
            kind,
            name,
            ref children @ ..,
        ] = *parts
        else {
            return None;
        };
        let keywords = [subscriptions, groups, providers].map(str::to_ascii_lowercase);
        (keywords == ["subscriptions", "resourcegroups", "providers"]).then(|| Self {
            subscription,
            group,
            namespace,
            kind,
            name,
            children: children.to_vec(),
        })
    }

    /// Whether the top-level resource has this type.
    pub(super) fn is(&self, kind: &str) -> bool {
        self.kind.eq_ignore_ascii_case(kind)
    }

    /// Whether it is an Azure virtual machine or scale set. Other providers have types of the same name.
    pub(super) fn is_compute(&self) -> bool {
        self.namespace.eq_ignore_ascii_case("Microsoft.Compute")
            && (self.is(MACHINE) || self.is(SCALE_SET))
    }

    /// Without the namespace, such as `sites/slots`.
    pub(super) fn full_type(&self) -> String {
        let types = [self.kind]
            .into_iter()
            .chain(self.children.iter().copied().step_by(2));
        Vec::from_iter(types).join("/")
    }

    /// Of the resource that has the identity: for a member of a uniform scale set, that is the scale set.
    pub(super) fn path(&self) -> Vec<&'a str> {
        let mut path = vec![
            "subscriptions",
            self.subscription,
            "resourceGroups",
            self.group,
            "providers",
            self.namespace,
            self.kind,
            self.name,
        ];
        if !self.is_compute() {
            path.extend(&self.children);
        }
        path
    }
}
