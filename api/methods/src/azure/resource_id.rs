//! Resource IDs: `/subscriptions/ID/resourceGroups/NAME/providers/NAMESPACE/TYPE/NAME`, with more
//! types and names for a child resource.

pub(super) const USER_ASSIGNED_IDENTITIES: &str = "userAssignedIdentities";
pub(super) const VIRTUAL_MACHINES: &str = "virtualMachines";
pub(super) const VIRTUAL_MACHINE_SCALE_SETS: &str = "virtualMachineScaleSets";

pub(super) struct AzureResourceId<'a> {
    pub(super) subscription: &'a str,
    pub(super) resource_group: &'a str,
    pub(super) namespace: &'a str,
    /// The type of the top-level resource.
    resource_type: &'a str,
    pub(super) name: &'a str,
    /// The alternating types and names of child resources.
    children: Vec<&'a str>,
}

impl<'a> AzureResourceId<'a> {
    pub(super) fn parse(id: &'a str) -> Option<Self> {
        let parts: Vec<_> = id.split('/').collect();
        let [
            "",
            subscriptions,
            subscription,
            groups,
            resource_group,
            providers,
            namespace,
            resource_type,
            name,
            ref children @ ..,
        ] = *parts
        else {
            return None;
        };

        let keywords = [subscriptions, groups, providers].map(str::to_ascii_lowercase);
        if keywords != ["subscriptions", "resourcegroups", "providers"] {
            return None;
        }
        Some(Self {
            subscription,
            resource_group,
            namespace,
            resource_type,
            name,
            children: children.to_vec(),
        })
    }

    /// Whether the top-level resource has this type.
    pub(super) fn has_type(&self, resource_type: &str) -> bool {
        self.resource_type.eq_ignore_ascii_case(resource_type)
    }

    /// Whether it is an Azure virtual machine or scale set. Other providers have types of the same
    /// name.
    pub(super) fn is_compute(&self) -> bool {
        self.namespace.eq_ignore_ascii_case("Microsoft.Compute")
            && (self.has_type(VIRTUAL_MACHINES) || self.has_type(VIRTUAL_MACHINE_SCALE_SETS))
    }

    /// The resource type including child types but not the namespace, such as `sites/slots`.
    pub(super) fn full_type(&self) -> String {
        let types = [self.resource_type]
            .into_iter()
            .chain(self.children.iter().copied().step_by(2));
        Vec::from_iter(types).join("/")
    }

    /// The URL path of the resource that has the identity. For a member of a uniform scale set,
    /// that is the scale set.
    pub(super) fn path_segments(&self) -> Vec<&'a str> {
        let mut path = vec![
            "subscriptions",
            self.subscription,
            "resourceGroups",
            self.resource_group,
            "providers",
            self.namespace,
            self.resource_type,
            self.name,
        ];
        if !self.is_compute() {
            path.extend(&self.children);
        }
        path
    }
}
