//! Amazon Resource Names of IAM users and roles, and of a role's sessions.

/// The IAM user or role that an ARN names. A name is unique in its account, regardless of its path.
#[derive(Debug, PartialEq, Eq)]
pub struct IamArn<'a> {
    pub partition: &'a str,
    pub account: &'a str,
    pub is_role: bool,
    pub name: &'a str,
}

impl<'a> IamArn<'a> {
    /// Returns `None` for any other ARN, such as that of a federated user, who can choose their own
    /// name.
    pub fn parse(text: &'a str) -> Option<Self> {
        let parts: Vec<_> = text.splitn(6, ':').collect();
        let ["arn", partition, service, "", account, resource] = *parts else {
            return None;
        };
        let resource: Vec<_> = resource.split('/').collect();
        let (is_role, name) = match (service, resource.as_slice()) {
            ("iam", ["user", .., name]) => (false, *name),
            ("iam", ["role", .., name]) | ("sts", ["assumed-role", name, _]) => (true, *name),
            _ => return None,
        };
        Some(Self {
            partition,
            account,
            is_role,
            name,
        })
    }

    /// The ARN without its path and session name.
    pub fn canonical(&self) -> String {
        let kind = if self.is_role { "role" } else { "user" };
        format!(
            "arn:{}:iam::{}:{kind}/{}",
            self.partition, self.account, self.name
        )
    }
}
