//! `rabbitmq`: users of a broker that live as long as a lease, made through its management API.
//!
//! Invariants
//! - A user is announced before it is made, so that one whose request is cut off is removed all the same.
//! - A user that exists is not taken over: the broker would replace its password, and the lease's end would remove it.
//! - The broker's password is seal-wrapped and never shown. Every change of the connection must bring it again.

use std::collections::BTreeMap;

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::json;
use strongroom_kit::{
    Answer, Cx, Endpoints, Failure, Kept, Lease, Name, Seconds, Secret, Where, answer, change,
    delete, elsewhere, list, names, read,
    remote::{Call, Trust},
    remove, show, show_or_default,
    template::Template,
    write,
};

const USUAL_NAME: &str = "{{.DisplayName}}-{{uuid}}";
const NOT_FOUND: u16 = 404;

#[rustfmt::skip]
pub(super) fn endpoints() -> Endpoints {
    Endpoints::new("rabbitmq", "Generates dynamic credentials for RabbitMQ", [
        write ("config/connection", connect,                  "Configures the connection to the RabbitMQ management API, and verifies it").runs(Where::Leader),
        read  ("config/lease",      show_or_default::<Times>, "Reads the TTLs of generated credentials"),
        write ("config/lease",      change::<Times>,          "Updates the TTLs of generated credentials"),
        list  ("roles",             names::<Role>,            "Lists roles"),
        read  ("roles/{name}",      show::<Role>,             "Reads a role"),
        write ("roles/{name}",      set_role,                 "Creates or replaces a role, which sets the tags and permissions of generated users"),
        delete("roles/{name}",      remove::<Role>,           "Deletes a role; its credentials remain valid until their leases expire or are revoked"),
        read  ("creds/{name}",      give_out,                 "Generates dynamic credentials by creating a RabbitMQ user").makes().changes_other_system(),
    ])
    .revokes_by(revoke)
    .renews_leases_by(lease_of)
}

/// Configuration of the connection to RabbitMQ.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
struct Broker {
    /// URL of the RabbitMQ management API, without `/api`.
    connection_uri: String,
    /// Name of a RabbitMQ user with the `administrator` tag.
    username: String,
    /// Password of the administrator. Required on every write, and never returned.
    password: Secret,
    /// CA certificates that verify the management API's certificate, in PEM format. Empty uses the system's CAs.
    tls_ca: String,
    /// Tests the connection before storing the configuration.
    #[schemars(extend("default" = true))]
    verify_connection: Option<bool>,
    /// Name of the password policy for generated passwords. Empty generates 20 characters from letters, digits and hyphens.
    password_policy: String,
    /// Template for generated usernames, with the fields `.DisplayName` and `.RoleName`. Empty uses `{{.DisplayName}}-{{uuid}}`.
    username_template: String,
}

impl Kept for Broker {
    const FOLDER: &str = "config/connection";
    const WRAPPED: bool = true;
}

impl Broker {
    async fn of(cx: Cx<'_>) -> Result<Self, Failure> {
        let stored = cx.store.get::<Self>("").await?;
        stored.ok_or_else(|| {
            Failure::bad("the RabbitMQ connection is not configured: write config/connection first")
        })
    }

    fn template(&self) -> Result<Template, Failure> {
        let own = Some(self.username_template.as_str()).filter(|text| !text.is_empty());
        Template::parse(own.unwrap_or(USUAL_NAME), &["DisplayName", "RoleName"])
    }

    fn place(&self, path: &[&str]) -> (String, Trust) {
        let mut url = format!("{}/api", self.connection_uri.trim_end_matches('/'));
        for segment in path {
            url.push('/');
            url.extend(utf8_percent_encode(segment, NON_ALPHANUMERIC));
        }
        (url, Trust::in_ca(&self.tls_ca))
    }

    /// The status. Bodies are not passed on: they may repeat what was sent.
    async fn send(&self, call: Call<'_>) -> Result<u16, Failure> {
        let sent = call.basic(&self.username, self.password.reveal()).send();
        let away = |error| Failure::Away(format!("RabbitMQ cannot be reached: {error}"));
        Ok(sent.await.map_err(away)?.status)
    }

    async fn put(
        &self,
        what: &str,
        path: &[&str],
        body: &(impl Serialize + Sync),
    ) -> Result<(), Failure> {
        let (url, trust) = self.place(path);
        let call = Call::put(&url, &trust, "application/json", answer::text(body)?);
        succeeded(what, self.send(call).await?)
    }

    async fn look_up(&self, user: &str) -> Result<u16, Failure> {
        let (url, trust) = self.place(&["users", user]);
        self.send(Call::get(&url, &trust)).await
    }

    async fn check(&self) -> Result<(), Failure> {
        succeeded(
            "log in as an administrator",
            self.look_up(&self.username).await?,
        )
    }

    async fn make(&self, user: &Credentials, role: &Role) -> Result<(), Failure> {
        #[derive(Serialize)]
        struct Account<'a> {
            password: &'a Secret,
            tags: &'a str,
        }
        let name = user.username.as_str();
        let account = Account {
            password: &user.password,
            tags: &role.tags,
        };
        self.put("create the user", &["users", name], &account)
            .await?;
        for (vhost, rights) in &role.vhosts {
            self.put(
                "grant the role's vhosts",
                &["permissions", vhost, name],
                rights,
            )
            .await?;
        }
        for (vhost, exchanges) in &role.vhost_topics {
            for (exchange, TopicRights { write, read }) in exchanges {
                let rights = json!({"exchange": exchange, "write": write, "read": read});
                self.put(
                    "grant the role's vhost_topics",
                    &["topic-permissions", vhost, name],
                    &rights,
                )
                .await?;
            }
        }
        Ok(())
    }
}

fn succeeded(what: &str, status: u16) -> Result<(), Failure> {
    let why = format!("failed to {what}: RabbitMQ returned status {status}");
    match status {
        200..300 => Ok(()),
        502..=504 => Err(Failure::Away(why)),
        _ => Err(Failure::Refused(why)),
    }
}

async fn connect(cx: Cx<'_>, broker: Broker) -> Result<(), Failure> {
    if [
        broker.password.reveal(),
        &broker.username,
        &broker.connection_uri,
    ]
    .contains(&"")
    {
        return Err(Failure::bad(
            "connection_uri, username and password must be set",
        ));
    }
    let (is_extended, level) = (broker.template()?.is_extended(), cx.store.feature_level());
    strongroom_kit::Feature::VaultSettings.require_for("username_template", is_extended, level)?;
    if broker.verify_connection != Some(false) {
        broker.check().await?;
    }
    cx.store.put("", &broker)
}

/// TTLs of generated credentials.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
struct Times {
    /// Default TTL of the credentials' lease. 0 uses the mount's default lease TTL.
    ttl: Seconds,
    /// Maximum TTL of the credentials' lease, including renewals. 0 uses the mount's maximum lease TTL.
    max_ttl: Seconds,
}

impl Kept for Times {
    const FOLDER: &str = "config/lease";
}

#[derive(Serialize, Deserialize, JsonSchema)]
struct Role {
    /// Comma-separated RabbitMQ tags of generated users, such as `management`.
    tags: String,
    /// Permissions of generated users, by virtual host.
    vhosts: BTreeMap<String, Rights>,
    /// Topic permissions of generated users, by virtual host and exchange.
    vhost_topics: BTreeMap<String, BTreeMap<String, TopicRights>>,
}

impl Kept for Role {
    const FOLDER: &str = "role";
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
struct Rights {
    /// Regular expression for the resources that the user may configure.
    configure: String,
    /// Regular expression for the resources that the user may write to.
    write: String,
    /// Regular expression for the resources that the user may read from.
    read: String,
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
struct TopicRights {
    /// Regular expression for the routing keys that the user may publish with.
    write: String,
    /// Regular expression for the routing keys that the user may bind to.
    read: String,
}

/// Tags and permissions of generated users.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct NewRole {
    /// Name of the role.
    name: String,
    /// Comma-separated RabbitMQ tags of generated users, such as `management`.
    tags: String,
    /// Permissions as a JSON string: an object that maps each virtual host to regular expressions for `configure`, `write` and `read`.
    /// Required unless `tags` is set.
    vhosts: String,
    /// Topic permissions as a JSON string: an object that maps each virtual host and exchange to regular expressions for `write` and
    /// `read`.
    vhost_topics: String,
}

async fn set_role(cx: Cx<'_>, ask: NewRole) -> Result<(), Failure> {
    if ask.tags.is_empty() && ask.vhosts.is_empty() {
        return Err(Failure::bad("both tags and vhosts not specified"));
    }
    let role = Role {
        tags: ask.tags,
        vhosts: parsed("vhosts", &ask.vhosts)?,
        vhost_topics: parsed("vhost_topics", &ask.vhost_topics)?,
    };
    cx.store.put(&ask.name, &role)
}

/// Go clients encode an empty map as `null`.
fn parsed<T: DeserializeOwned + Default>(field: &str, json: &str) -> Result<T, Failure> {
    if json.trim().is_empty() {
        return Ok(T::default());
    }
    serde_json::from_str(json)
        .map(Option::unwrap_or_default)
        .map_err(|error| Failure::BadRequest(format!("failed to unmarshal {field}: {error}")))
}

/// What a lease keeps.
#[derive(Serialize, Deserialize, JsonSchema)]
struct Made {
    username: String,
}

#[derive(Serialize, JsonSchema)]
struct Credentials {
    /// Name of the generated RabbitMQ user.
    username: String,
    /// Password of the generated RabbitMQ user.
    password: Secret,
}

async fn give_out(cx: Cx<'_>, Name { name }: Name) -> Result<Answer, Failure> {
    let role = cx.store.get::<Role>(&name).await?;
    let role = role.ok_or_else(|| Failure::BadRequest(format!("unknown role: {name}")))?;
    let broker = Broker::of(cx).await?;
    // A name with a colon cannot log in by HTTP.
    let caller = cx
        .request
        .caller
        .map_or("", |caller| caller.display_name)
        .replace(':', "-");
    let fields = [("DisplayName", caller.as_str()), ("RoleName", &name)];
    let username = broker.template()?.make(&fields, cx.request.now_ms)?;
    let status = broker.look_up(&username).await?;
    if status != NOT_FOUND {
        succeeded("look up the user", status)?;
        return Err(Failure::bad(
            "the user exists already; username_template must generate a unique name each time",
        ));
    }
    let user = Credentials {
        username: username.clone(),
        password: cx.store.new_password(&broker.password_policy).await?,
    };
    let lease = lease_of(cx, Made { username }).await?;
    cx.store.announce(&lease).await?;
    elsewhere(broker.make(&user, &role)).await?;
    Ok(Answer::of(&user)?.leased(lease))
}

async fn lease_of(cx: Cx<'_>, made: Made) -> Result<Lease, Failure> {
    let times = cx.store.get::<Times>("").await?.unwrap_or_default();
    Ok(Lease::new(&made)?.lasting(times.ttl.0, times.max_ttl.0))
}

async fn revoke(cx: Cx<'_>, made: Made) -> Result<(), Failure> {
    let broker = Broker::of(cx).await?;
    let (url, trust) = broker.place(&["users", &made.username]);
    match broker.send(Call::delete(&url, &trust)).await? {
        // It is gone only if it is the broker that says so.
        NOT_FOUND => broker.check().await,
        status => succeeded("delete the user", status),
    }
}

#[cfg(test)]
mod tests {
    use strongroom_kit::{Operation, testing::TestMount};

    use super::*;

    #[test]
    fn permissions_may_be_null_or_blank() {
        let mount = TestMount::new(&crate::tables::RABBITMQ);
        let role = json!({"tags": "management", "vhosts": "null", "vhost_topics": "\n"});
        mount.ask(Operation::Write, "roles/r", role).unwrap();
        assert_eq!(
            mount.data(Operation::Read, "roles/r", "{}").unwrap(),
            json!({"tags": "management", "vhosts": {}, "vhost_topics": {}})
        );
    }
}
