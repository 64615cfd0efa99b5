//! What the directory says: which entry a name belongs to, whether the password is that entry's, and its groups.

use std::{
    collections::BTreeSet,
    io::{Error, ErrorKind, Result},
};

use strongroom_kit::case::Case as _;

use super::{
    config::Settings,
    connection::Connection,
    dn, filter, groups,
    message::{Entry, Search},
};

const PRINCIPAL: &str = "userPrincipalName";
const ACCOUNT_NAME: &str = "sAMAccountName";

/// The directory, asked about one name.
pub(super) struct Directory<'a> {
    connection: Connection,
    settings: &'a Settings,
    name: &'a str,
}

impl<'a> Directory<'a> {
    pub(super) async fn open(settings: &'a Settings, name: &'a str) -> Result<Self> {
        let connection = Connection::open(settings).await?;
        Ok(Self {
            connection,
            settings,
            name,
        })
    }

    /// The user's entry, if there is one and it can be found without their password.
    pub(super) async fn discover(&mut self) -> Result<Option<Entry>> {
        if !self.settings.searches() {
            return Ok(None);
        }
        self.bind_for_searching().await?;
        let Settings {
            userattr, userdn, ..
        } = self.settings;
        let Some(principal) = self.principal() else {
            return self.find(userdn, true, (userattr, self.name)).await;
        };
        let by_principal = self.find(userdn, true, (PRINCIPAL, &principal)).await?;
        if !self.settings.enable_samaccountname_login {
            return Ok(by_principal);
        }
        // Also if the first has found the user: as many round trips for everybody. As in Active Directory, a principal wins.
        let by_account_name = self.find(userdn, true, (ACCOUNT_NAME, self.name)).await?;
        Ok(by_principal.or(by_account_name))
    }

    /// As [`Directory::discover`], but continues with the spelling `other` if only that finds an entry.
    pub(super) async fn discover_or(&mut self, other: &'a str) -> Result<Option<Entry>> {
        let first = self.name;
        let found = self.discover().await?;
        if other == first {
            return Ok(found);
        }
        // Also if the first has found the user: as many round trips for everybody.
        self.name = other;
        let by_other = self.discover().await?;
        if found.is_some() || by_other.is_none() {
            self.name = first;
        }
        Ok(found.or(by_other))
    }

    /// The name that is sent to the directory.
    pub(super) fn spelling(&self) -> &'a str {
        self.name
    }

    /// Whether the password is the user's. `found` is from [`Directory::discover`].
    pub(super) async fn bind_user(
        &mut self,
        found: Option<&Entry>,
        password: &str,
    ) -> Result<bool> {
        if let Some(entry) = found {
            return self.connection.bind(&entry.dn, password).await;
        }
        if self.settings.searches() {
            // As many round trips as for somebody who exists.
            let nobody = format!("cn=no such user,{}", self.settings.userdn);
            self.connection.bind(&nobody, "none").await?;
            return Ok(false);
        }
        let name = self.principal().unwrap_or_else(|| self.dn());
        self.connection.bind(&name, password).await
    }

    /// The entry of whom [`Directory::bind_user`] has accepted without one. `userfilter` holds here too, and must find the very entry that
    /// was bound. An entry that the user may not read is `None`: that is no outage, and an error would confirm the password.
    pub(super) async fn bound_user(&mut self, password: &str) -> Result<Option<Entry>> {
        match self.find_bound_user(password).await {
            Err(error)
                if matches!(
                    error.kind(),
                    ErrorKind::NotFound | ErrorKind::PermissionDenied
                ) =>
            {
                tracing::warn!(%error, "an LDAP user cannot read their own entry; the login counts as failed");
                Ok(None)
            }
            outcome => outcome,
        }
    }

    async fn find_bound_user(&mut self, password: &str) -> Result<Option<Entry>> {
        let Settings {
            userattr, userdn, ..
        } = self.settings;
        let Some(principal) = self.principal() else {
            return self.find(&self.dn(), false, (userattr, self.name)).await;
        };
        let found = self.find(userdn, true, (PRINCIPAL, &principal)).await?;
        if let Some(entry) = found.filter(|entry| has(entry, PRINCIPAL, &principal)) {
            return Ok(Some(entry));
        }
        // A filter such as `(sAMAccountName={{.Username}})` needs the name without the domain.
        let by_account_name = self.settings.enable_samaccountname_login;
        let attribute = if by_account_name {
            ACCOUNT_NAME
        } else {
            userattr
        };
        let Some(entry) = self.find(userdn, true, (attribute, self.name)).await? else {
            return Ok(None);
        };
        // The principal that was bound may be somebody else's, so the password must fit this entry too.
        let is_bound = has(&entry, PRINCIPAL, &principal)
            || (self.is_account_name(&entry) && self.connection.bind(&entry.dn, password).await?);
        Ok(is_bound.then_some(entry))
    }

    /// Whether the name counts as the `sAMAccountName` of `user`.
    fn is_account_name(&self, user: &Entry) -> bool {
        let settings = self.settings;
        settings.enable_samaccountname_login
            && !settings.upndomain.is_empty()
            && has(user, ACCOUNT_NAME, self.name)
    }

    /// What `user` is called, whichever of their names was typed: the one value of `userattr`, or the principal without `upndomain`.
    /// A user whose principal is in another domain goes by the `sAMAccountName` that they log in with.
    pub(super) fn name_of(&self, user: &Entry) -> String {
        self.settings.folded(&self.unfolded_name_of(user))
    }

    fn unfolded_name_of(&self, user: &Entry) -> String {
        let Settings {
            upndomain,
            userattr,
            ..
        } = self.settings;
        let attribute = if upndomain.is_empty() {
            userattr
        } else {
            PRINCIPAL
        };
        let [only] = *user.values(attribute) else {
            return self.name.to_owned();
        };
        let in_domain = only
            .rsplit_once('@')
            .filter(|(_, domain)| !domain.is_empty() && domain.eq_ignore_ascii_case(upndomain));
        let other = if self.is_account_name(user) {
            self.name
        } else {
            only
        };
        in_domain.map_or(other, |(name, _)| name).to_owned()
    }

    /// Names of the groups that `user` is in.
    pub(super) async fn groups(&mut self, user: &Entry) -> Result<BTreeSet<String>> {
        let settings = self.settings;
        if !settings.use_token_groups
            && (settings.groupdn.is_empty() || settings.groupfilter.is_empty())
        {
            return Ok(BTreeSet::new());
        }
        if !settings.anonymous_group_search {
            self.bind_for_searching().await?;
        } else if !self.connection.bind("", "").await? {
            return Err(Error::other("the directory rejected an anonymous bind"));
        }
        if settings.use_token_groups {
            return groups::by_token(&mut self.connection, settings, user).await;
        }
        let name = settings.normalized(&self.unfolded_name_of(user));
        groups::by_filter(&mut self.connection, settings, user, &name).await
    }

    async fn bind_for_searching(&mut self) -> Result<()> {
        match self.settings.service_account() {
            Some((dn, password)) if !self.connection.bind(dn, password).await? => {
                Err(Error::other("the directory rejected binddn and bindpass"))
            }
            _ => Ok(()),
        }
    }

    fn dn(&self) -> String {
        let Settings {
            userattr, userdn, ..
        } = self.settings;
        format!("{userattr}={},{userdn}", dn::escape(self.name))
    }

    fn principal(&self) -> Option<String> {
        let domain = &self.settings.upndomain;
        (!domain.is_empty()).then(|| format!("{}@{domain}", self.name))
    }

    /// The only entry that `userfilter` finds with this `{{.UserAttr}}` and `{{.Username}}`, if it has that name, apart from case.
    async fn find(
        &mut self,
        base: &str,
        below: bool,
        (attribute, name): (&str, &str),
    ) -> Result<Option<Entry>> {
        let Settings {
            userattr,
            userfilter,
            ..
        } = self.settings;
        // A filter without the name only restricts who may log in.
        let template = match userfilter.contains(".Username") {
            true => userfilter.clone(),
            false => ["(&({{.UserAttr}}={{.Username}})", userfilter, ")"].concat(),
        };
        let for_name =
            |name| filter::filled(&template, &[("UserAttr", attribute), ("Username", name)]);
        let (filter, for_nobody) = (for_name(name)?, for_name("")?);
        // The comparisons that the name is part of.
        let pairs = filter.equalities.iter().zip(&for_nobody.equalities);
        let named: Vec<_> = pairs
            .filter_map(|(own, other)| (own != other).then_some(own))
            .collect();
        let mut wanted: BTreeSet<_> = named
            .iter()
            .map(|(attribute, _)| attribute.as_str())
            .collect();
        wanted.extend([attribute, userattr]);
        if !self.settings.upndomain.is_empty() {
            wanted.extend([PRINCIPAL, ACCOUNT_NAME]);
        }
        let search = Search {
            base,
            below,
            dereference: self.settings.dereference().unwrap_or_default(),
            filter: &filter.encoded,
            attributes: &Vec::from_iter(wanted),
        };
        let found = self.connection.search(search, 0).await?;
        let mut found = found.ok_or_else(|| {
            Error::new(
                ErrorKind::NotFound,
                "userdn or the user's entry does not exist, or is not visible",
            )
        })?;
        let only = found.pop().filter(|_| found.is_empty());
        Ok(only.filter(|entry| {
            named
                .iter()
                .any(|(attribute, value)| has(entry, attribute, value))
        }))
    }
}

/// Ignores case even with `case_sensitive_names`, which concerns only the names that Strongroom stores.
fn has(entry: &Entry, attribute: &str, value: &str) -> bool {
    let wanted = value.loose_case();
    let values = entry.values(attribute);
    values.iter().any(|one| one.loose_case() == wanted)
}
