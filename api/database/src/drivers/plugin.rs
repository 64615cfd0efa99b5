//! The driver for external plugins, which speak version 5 of Vault's database protocol.
//!
//! Statements and connection details are passed on as they are: only the plugin knows their meaning.

pub(super) mod instances;
pub(crate) mod messages;

use std::sync::Arc;

use async_trait::async_trait;
use jiff::Timestamp;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use prost::Message;
use serde_json::{Map, Value};
use strongroom_kit::{
    Cx, Failure, Secret,
    plugin::{DatabasePlugins, PluginChannel},
};

use self::{
    instances::InstanceSlot,
    messages::{
        CredentialUpdate, DeleteUserRequest, ExpirationUpdate, InitializeRequest,
        InitializeResponse, NewUserRequest, NewUserResponse, ProtoStruct, UpdateUserRequest,
        UsernameParts,
    },
};
use crate::{
    credentials::{self, CredentialType},
    details,
    driver_api::{
        CreateUserError, DatabaseDriver, DatabaseUserRevocation, NewDatabaseUser, map_rejection,
        redact_password, rejected, unavailable, with_database_timeout,
    },
    records::{connection::DatabaseConnection, role::DatabaseRole},
};

const TYPE: &str = "/dbplugin.v5.Database/Type";
const INITIALIZE: &str = "/dbplugin.v5.Database/Initialize";
const NEW_USER: &str = "/dbplugin.v5.Database/NewUser";
const UPDATE_USER: &str = "/dbplugin.v5.Database/UpdateUser";
const DELETE_USER: &str = "/dbplugin.v5.Database/DeleteUser";

/// A user to create. The plugin generates its name.
pub(crate) struct NewPluginUser {
    pub(crate) display_name: String,
    pub(crate) role_name: String,
    pub(crate) role: DatabaseRole,
    pub(crate) credential_type: CredentialType,
    /// The password or private key.
    pub(crate) secret: Secret,
    pub(crate) expiration: Timestamp,
}

/// One request's access to the plugin of a connection.
pub(crate) struct PluginDriver {
    plugins: Arc<dyn DatabasePlugins>,
    connection: DatabaseConnection,
    slot: Arc<InstanceSlot>,
}

impl PluginDriver {
    /// Creates a driver that uses the connection's shared instance, without connecting.
    pub(crate) fn shared(
        cx: Cx<'_>,
        key: (String, String),
        connection: &DatabaseConnection,
    ) -> Result<Self, Failure> {
        Ok(Self {
            slot: InstanceSlot::shared(key, &connection.revision),
            ..Self::separate(cx, connection.clone())?
        })
    }

    /// Creates a driver with an instance of its own, without connecting.
    pub(crate) fn separate(cx: Cx<'_>, connection: DatabaseConnection) -> Result<Self, Failure> {
        Ok(Self {
            plugins: plugins(cx)?,
            connection,
            slot: Arc::default(),
        })
    }

    /// Initializes a new instance, and makes it the shared one. Returns the connection details that
    /// the plugin wants stored.
    pub(crate) async fn configure(
        self,
        key: (String, String),
        verify: bool,
    ) -> Result<Map<String, Value>, Failure> {
        let (channel, config) = self.initialize(verify).await?;
        let slot = InstanceSlot::shared(key, &self.connection.revision);
        slot.channel(async { Ok(channel) }).await?;
        Ok(config.to_json())
    }

    /// During a root rotation, the database may have either password. The old one is tried first,
    /// because a plugin that does not verify its connection accepts any.
    async fn initialize(
        &self,
        verify: bool,
    ) -> Result<(Arc<dyn PluginChannel>, ProtoStruct), Failure> {
        let password = self.connection.password.as_ref();
        if let Some(pending) = &self.connection.next_password {
            match self.new_instance(password, true).await {
                Err(Failure::Refused(_)) => {}
                outcome => return outcome,
            }
            match self.new_instance(Some(pending), true).await {
                Err(Failure::Refused(_)) if !verify => {}
                outcome => return outcome,
            }
        }
        self.new_instance(password, verify).await
    }

    async fn new_instance(
        &self,
        password: Option<&Secret>,
        verify_connection: bool,
    ) -> Result<(Arc<dyn PluginChannel>, ProtoStruct), Failure> {
        let connection = &self.connection;
        let request = InitializeRequest {
            config: Some(ProtoStruct::from_json(&*details::with_secrets(
                connection, password,
            )?)),
            verify_connection,
        };
        let channel = self
            .plugins
            .connect(&connection.plugin_name, &connection.plugin_version)
            .await?;
        self.call_on::<()>(&*channel, TYPE, &()).await?;
        let response: InitializeResponse = self.call_on(&*channel, INITIALIZE, &request).await?;
        Ok((channel, response.config.unwrap_or_default()))
    }

    async fn channel(&self) -> Result<Arc<dyn PluginChannel>, Failure> {
        let initialize = async {
            let verify = self.connection.verify_connection != Some(false);
            let (channel, _) = with_database_timeout(self.initialize(verify)).await?;
            Ok(channel)
        };
        let channel = self.slot.channel(initialize).await;
        // Without an instance every call fails, so revocations must wait.
        channel.map_err(|error| {
            map_rejection(error, |reason| {
                unavailable(format!("failed to initialize the plugin: {reason}"))
            })
        })
    }

    async fn call<R: Message + Default>(
        &self,
        method: &'static str,
        request: &impl Message,
    ) -> Result<R, Failure> {
        let response = self.call_on(&*self.channel().await?, method, request).await;
        response.map_err(|error| map_rejection(error, |reason| rejected(reason)))
    }

    async fn call_on<R: Message + Default>(
        &self,
        channel: &dyn PluginChannel,
        method: &'static str,
        request: &impl Message,
    ) -> Result<R, Failure> {
        let response = channel.call(method, request.encode_to_vec().into()).await;
        let response = response.map_err(|error| {
            let secrets = details::secrets(&self.connection);
            secrets.iter().fold(error, redact_secret)
        })?;
        R::decode(response.as_slice())
            .map_err(|_| unavailable("the plugin's response is malformed"))
    }

    /// Creates a user, and returns its name.
    pub(crate) async fn new_user(&self, user: &NewPluginUser) -> Result<String, Failure> {
        let (password, public_key) = match user.credential_type {
            CredentialType::Password => (user.secret.reveal().to_owned(), String::new()),
            CredentialType::RsaPrivateKey => {
                (String::new(), credentials::public_key(&user.secret)?)
            }
        };
        let request = NewUserRequest {
            names: Some(UsernameParts {
                display_name: user.display_name.clone(),
                role_name: user.role_name.clone(),
            }),
            password,
            expiration: Some(user.expiration.into()),
            statements: Some(user.role.creation_statements.as_slice().into()),
            rollback_statements: Some(user.role.rollback_statements.as_slice().into()),
            credential_type: user.credential_type as i32,
            public_key,
        };
        let response = self.call::<NewUserResponse>(NEW_USER, &request).await;
        let username = response
            .map_err(|error| redact_secret(error, &user.secret))?
            .username;
        if username.is_empty() {
            return Err(rejected("the plugin returned no username"));
        }
        Ok(username)
    }
}

#[async_trait]
impl DatabaseDriver for PluginDriver {
    /// The protocol has no such call, so this only ensures that there is an instance.
    async fn ping(&self) -> Result<(), Failure> {
        self.channel().await.map(drop)
    }

    /// Always true for a plugin that ignores `verify_connection`.
    async fn accepts_login(&self) -> Result<bool, Failure> {
        let password = self.connection.password.as_ref();
        match self.new_instance(password, true).await {
            Ok(_) => Ok(true),
            Err(Failure::Refused(_)) => Ok(false),
            Err(failure) => Err(failure),
        }
    }

    /// Only the plugin knows it.
    fn address(&self) -> String {
        String::new()
    }

    fn password_user(&self) -> Option<&str> {
        self.connection.username.as_deref()
    }

    async fn user_exists(&self, _name: &str) -> Result<Option<bool>, Failure> {
        Ok(None)
    }

    /// See [`PluginDriver::new_user`].
    async fn create_user(
        &self,
        _statements: &[String],
        _user: NewDatabaseUser<'_>,
    ) -> Result<(), CreateUserError> {
        let failure = Failure::Internal("a plugin names its users itself".to_owned());
        Err(CreateUserError::not_started(failure))
    }

    async fn set_password(
        &self,
        statements: &[String],
        name: &str,
        password: &Secret,
    ) -> Result<(), Failure> {
        let request = UpdateUserRequest {
            username: name.to_owned(),
            password: Some(CredentialUpdate {
                value: password.reveal().to_owned(),
                statements: Some(statements.into()),
            }),
            ..UpdateUserRequest::default()
        };
        let response = self.call(UPDATE_USER, &request).await;
        response.map_err(|error| redact_secret(error, password))
    }

    async fn set_public_key(
        &self,
        statements: &[String],
        name: &str,
        private_key: &Secret,
    ) -> Result<(), Failure> {
        let request = UpdateUserRequest {
            username: name.to_owned(),
            public_key: Some(CredentialUpdate {
                value: credentials::public_key(private_key)?,
                statements: Some(statements.into()),
            }),
            credential_type: CredentialType::RsaPrivateKey as i32,
            ..UpdateUserRequest::default()
        };
        self.call(UPDATE_USER, &request).await
    }

    async fn set_expiration(
        &self,
        statements: &[String],
        name: &str,
        expiration: Timestamp,
    ) -> Result<(), Failure> {
        let request = UpdateUserRequest {
            username: name.to_owned(),
            expiration: Some(ExpirationUpdate {
                expiration: Some(expiration.into()),
                statements: Some(statements.into()),
            }),
            ..UpdateUserRequest::default()
        };
        self.call(UPDATE_USER, &request).await
    }

    async fn revoke_user(&self, revocation: DatabaseUserRevocation<'_>) -> Result<(), Failure> {
        // A plugin applies its default only if the list is empty.
        let mut statements = revocation.statements.to_vec();
        statements.retain(|text| !text.is_empty());
        let request = DeleteUserRequest {
            username: revocation.name.to_owned(),
            statements: Some(statements.as_slice().into()),
        };
        self.call(DELETE_USER, &request).await
    }
}

fn plugins(cx: Cx<'_>) -> Result<Arc<dyn DatabasePlugins>, Failure> {
    let plugins = cx.store.database_plugins();
    plugins.ok_or_else(|| unavailable("this server runs no external plugins"))
}

/// Delays a leadership transfer, which would stop the connection's plugin, until the result is
/// dropped. Call it before changing anything.
pub(crate) fn hold_leadership(
    cx: Cx<'_>,
    connection: &DatabaseConnection,
) -> Result<Option<Box<dyn Send + Sync>>, Failure> {
    if !connection.is_external() {
        return Ok(None);
    }
    plugins(cx)?.begin_request().map(Some)
}

/// Like [`redact_password`], and also for the secret as a part of a URL.
fn redact_secret(error: Failure, secret: &Secret) -> Failure {
    // Encoders differ in the characters that they leave as they are.
    const QUERY: &AsciiSet = &NON_ALPHANUMERIC
        .remove(b'-')
        .remove(b'_')
        .remove(b'.')
        .remove(b'~');
    const PATH_SEGMENT: &AsciiSet = &QUERY
        .remove(b'$')
        .remove(b'&')
        .remove(b'+')
        .remove(b':')
        .remove(b'=')
        .remove(b'@');
    let error = redact_password(error, secret);
    [QUERY, PATH_SEGMENT].iter().fold(error, |error, set| {
        let encoded = utf8_percent_encode(secret.reveal(), set).to_string();
        redact_password(error, &encoded.into())
    })
}
