//! The names of version 0.2.0 that have changed, as deprecated aliases for outside programs.
//!
//! Each module here is re-exported by the module of the same path.

use crate::{
    aws::credentials::AwsCredentials,
    azure::{AzureCloud, AzureCredentials, EntraClient},
    google::GoogleCredentials,
    source::{CredentialsError, Environment},
};

pub(crate) mod aws_credentials {
    strongroom_kit::deprecated_aliases! { pub type Credentials = crate::aws::credentials::AwsCredentials; "use `AwsCredentials`" }
}

pub(crate) mod aws_sigv4 {
    strongroom_kit::deprecated_aliases! { pub type Signer<'a> = crate::aws::sigv4::SigV4Signer<'a>; "use `SigV4Signer`" }
}

pub(crate) mod azure {
    strongroom_kit::deprecated_aliases! {
        pub type Client<'a> = crate::azure::EntraClient<'a>; "use `EntraClient`"
        pub type Cloud = crate::azure::AzureCloud; "use `AzureCloud`"
        pub type Credentials = crate::azure::AzureCredentials; "use `AzureCredentials`"
    }
}

pub(crate) mod google {
    strongroom_kit::deprecated_aliases! { pub type Credentials = crate::google::GoogleCredentials; "use `GoogleCredentials`" }
}

impl AwsCredentials {
    strongroom_kit::deprecated_aliases! {
        pub async fn of_host(environment: Environment<'_>) -> Result<Self, CredentialsError> { Self::from_host(environment).await } "use `from_host`"
    }
}

impl AzureCloud {
    strongroom_kit::deprecated_aliases! { #[must_use] pub fn named(name: &str) -> Option<Self> { Self::from_name(name) } "use `from_name`" }
}

impl AzureCredentials {
    strongroom_kit::deprecated_aliases! {
        pub fn of_host(defaults: EntraClient<'_>, environment: Environment<'_>) -> Result<Self, CredentialsError> { Self::from_host(defaults, environment) } "use `from_host`"
    }
}

impl GoogleCredentials {
    strongroom_kit::deprecated_aliases! {
        pub async fn of_host(environment: Environment<'_>) -> Result<Self, CredentialsError> { Self::from_host(environment).await } "use `from_host`"
    }
}
