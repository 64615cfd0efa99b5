//! Roles: which service accounts and instances they are for, and what those get.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use strongroom_kit::{
    Answer, Change, Cx, Failure, Kept, Seconds, TokenSettings, Unsupported, made,
    with_token_settings,
};

use super::login::Workload;
use crate::{
    cloud::{self, Bounds, within},
    named, require,
};

pub(super) const UNSUPPORTED: &[Unsupported] = &[Unsupported::refused(
    "add_group_aliases",
    "Google's Resource Manager is not called",
)];

with_token_settings! {
    /// Settings of a role. All bounds that are set must hold.
    #[derive(Default, Serialize, Deserialize, JsonSchema)]
    #[serde(default)]
    pub(crate) struct Role {
        /// Whether a role of type `iam` takes identity tokens that Google has signed, too; by default it does.
        allow_gce_inference: Option<bool>,
        /// Cannot be checked: with it the role admits nobody.
        bound_instance_groups: Vec<String>,
        /// Cannot be checked: with it the role admits nobody.
        #[serde(skip_serializing_if = "Option::is_none")]
        bound_labels: Option<Vec<String>>,
        /// Projects of the service account (`iam`) or the instance (`gce`).
        bound_projects: Vec<String>,
        /// Regions of the instance.
        bound_regions: Vec<String>,
        /// Addresses of service accounts, or their ids for tokens that Google has signed; `*`: all in `bound_projects`.
        bound_service_accounts: Vec<String>,
        /// Zones of the instance.
        bound_zones: Vec<String>,
        /// How soon a token must expire that a service account has signed; by default in 15 minutes.
        pub(super) max_jwt_exp: Seconds,
        /// Older name of `bound_projects`.
        #[serde(skip_serializing_if = "Option::is_none")]
        project_id: Option<Vec<String>>,
        /// Made by the server.
        pub(super) role_id: String,
        /// `iam` for service accounts, `gce` for instances.
        r#type: String,
        /// Older name of `bound_instance_groups`.
        #[serde(skip_serializing_if = "Option::is_none")]
        bound_instance_group: Option<Vec<String>>,
        /// Older name of `bound_regions`.
        #[serde(skip_serializing_if = "Option::is_none")]
        bound_region: Option<Vec<String>>,
        /// Older name of `bound_zones`.
        #[serde(skip_serializing_if = "Option::is_none")]
        bound_zone: Option<Vec<String>>,
        /// Older name of `bound_service_accounts`.
        #[serde(skip_serializing_if = "Option::is_none")]
        service_accounts: Option<Vec<String>>,
        /// Older name of `token_max_ttl`.
        #[serde(skip_serializing_if = "Option::is_none")]
        max_ttl: Option<Seconds>,
        /// Older name of `token_period`.
        #[serde(skip_serializing_if = "Option::is_none")]
        period: Option<Seconds>,
        /// Older name of `token_policies`.
        #[serde(skip_serializing_if = "Option::is_none")]
        policies: Option<Vec<String>>,
        /// Older name of `token_ttl`.
        #[serde(skip_serializing_if = "Option::is_none")]
        ttl: Option<Seconds>,
    }
}

impl Kept for Role {
    const FOLDER: &str = "role";
}

impl Role {
    pub(super) fn is_for_instances(&self) -> bool {
        self.r#type == "gce"
    }

    fn takes_any_account(&self) -> bool {
        self.bound_service_accounts.is_empty() || self.bound_service_accounts == ["*"]
    }

    /// Why it admits nobody, if so.
    fn closed(&self) -> Option<&'static str> {
        if self.bound_labels.is_some() || !self.bound_instance_groups.is_empty() {
            Some(
                "bound_labels and bound_instance_groups cannot be checked, so this role admits nobody",
            )
        } else if self.takes_any_account() && self.bound_projects.is_empty() {
            Some("this role admits nobody until it names bound_projects or bound_service_accounts")
        } else {
            None
        }
    }

    fn save(mut self, cx: Cx<'_>, name: &str) -> Result<Answer, Failure> {
        self.settle_at(cx.store.feature_level())?;
        self.bound_service_accounts.sort();
        self.bound_service_accounts.dedup();
        self.bound_labels.take_if(|labels| labels.is_empty());
        if !self.is_for_instances() {
            require(self.r#type == "iam", "role type must be iam or gce")?;
            require(
                !self.bound_service_accounts.is_empty(),
                "IAM role type must have at least one service account",
            )?;
            require(
                self.bound_zones.is_empty() && self.bound_regions.is_empty(),
                "zones and regions are for roles of type gce",
            )?;
        }
        cx.store.put(&name.to_lowercase(), &self)?;
        Ok(self
            .closed()
            .into_iter()
            .fold(Answer::default(), Answer::warn))
    }
}

impl Bounds for Role {
    type Client = Workload;

    fn admit(&self, who: &Workload) -> Result<(), Failure> {
        if let Some(why) = self.closed() {
            return Err(Failure::bad(why));
        }
        if self.is_for_instances() {
            require(
                !who.instance_id.is_empty(),
                "the role takes identity tokens of instances, in the format \"full\"",
            )?;
        } else if self.allow_gce_inference == Some(false) {
            require(
                who.account_id.is_empty(),
                "the role does not allow GCE inference",
            )?;
        }
        let is_named = |name: &str| within(&self.bound_service_accounts, name);
        require(
            self.takes_any_account() || is_named(&who.email) || is_named(&who.account_id),
            "service account not authorized",
        )?;
        require(
            within(&self.bound_projects, who.project(self)),
            "project not authorized",
        )?;
        require(within(&self.bound_zones, &who.zone), "zone not authorized")?;
        let (region, _) = who.zone.rsplit_once('-').unwrap_or_default();
        require(within(&self.bound_regions, region), "region not authorized")
    }

    fn token(&self) -> TokenSettings {
        self.token_settings()
    }

    fn response(&self) -> Result<Map<String, Value>, Failure> {
        let mut data = cloud::with_defaults(self, &json!({"add_group_aliases": false}))?;
        // Written as a list of `key:value`, returned as a map.
        if let Some(labels) = &self.bound_labels {
            let pairs = labels
                .iter()
                .map(|label| label.split_once(':').unwrap_or((label, "")));
            data.insert("bound_labels".to_owned(), pairs.collect());
        }
        Ok(data)
    }
}

pub(super) async fn change(cx: Cx<'_>, change: Change<Role>) -> Result<Answer, Failure> {
    cloud::refuse_unknown_bounds(cx, &change)?;
    let old = named::find::<Role>(cx, &change.name).await?;
    let fixed = old
        .as_ref()
        .map(|old| (old.role_id.clone(), old.r#type.clone()));
    let mut role = change.onto(old)?;
    renamed!(change, role: project_id bound_projects);
    role.project_id = None;
    cloud::older_names!(cx, change, role: max_ttl token_max_ttl, period token_period, policies token_policies, ttl token_ttl);
    for (older, name, bound) in [
        (
            role.bound_instance_group.take(),
            "bound_instance_groups",
            &mut role.bound_instance_groups,
        ),
        (
            role.bound_region.take(),
            "bound_regions",
            &mut role.bound_regions,
        ),
        (role.bound_zone.take(), "bound_zones", &mut role.bound_zones),
        (
            role.service_accounts.take(),
            "bound_service_accounts",
            &mut role.bound_service_accounts,
        ),
    ] {
        // An empty one lifts no bound, and an empty list under the new name does not hide it.
        if let Some(older) = older.filter(|older| !older.is_empty()) {
            if !change.names(name) {
                bound.clear();
            }
            bound.extend(older);
        }
    }
    role.role_id = match fixed {
        Some((id, kind)) if kind == role.r#type => id,
        Some(_) => return Err(Failure::bad("role type cannot be changed")),
        None => made::uuid()?,
    };
    role.allow_gce_inference.get_or_insert(true);
    role.max_jwt_exp = Seconds(role.max_jwt_exp.or(15 * 60));
    role.save(cx, &change.name)
}

/// A change of a list.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct Edit {
    name: String,
    /// What to add.
    add: Vec<String>,
    /// What to remove.
    remove: Vec<String>,
}

impl Edit {
    fn apply(&self, list: &mut Vec<String>) -> Result<(), Failure> {
        require(
            !self.add.is_empty() || !self.remove.is_empty(),
            "must provide at least one value to add or remove",
        )?;
        list.extend_from_slice(&self.add);
        // A label, `key:value`, is removed by its key too.
        list.retain(|item| {
            !self
                .remove
                .iter()
                .any(|gone| gone.eq_ignore_ascii_case(item) || item.split(':').next() == Some(gone))
        });
        list.sort();
        list.dedup();
        Ok(())
    }
}

pub(super) async fn edit_accounts(cx: Cx<'_>, edit: Edit) -> Result<Answer, Failure> {
    let mut role: Role = cloud::role(cx, &edit.name).await?;
    require(!role.is_for_instances(), "the role is not of type iam")?;
    edit.apply(&mut role.bound_service_accounts)?;
    role.save(cx, &edit.name)
}

pub(super) async fn edit_labels(cx: Cx<'_>, edit: Edit) -> Result<Answer, Failure> {
    let mut role: Role = cloud::role(cx, &edit.name).await?;
    require(role.is_for_instances(), "the role is not of type gce")?;
    edit.apply(role.bound_labels.get_or_insert_default())?;
    role.save(cx, &edit.name)
}
