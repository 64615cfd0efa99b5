//! The names of version 0.2.0 that have changed, as deprecated aliases for outside programs.
//!
//! Each module here is re-exported by the module of the same path.

use crate::{
    aws::credentials::AwsCredentials,
    azure::{AzureCloud, AzureCredentials, EntraClient},
    google::GoogleCredentials,
    source::{CredentialsError, Environment},
};

/// Marks each item as deprecated, with the note that follows it, and hides it from the
/// documentation.
macro_rules! deprecated {
    ($($item:item $note:literal)*) => {$(
        #[deprecated(since = "0.3.0", note = $note)]
        #[doc(hidden)]
        $item
    )*};
}

pub(crate) mod aws_credentials {
    deprecated! { pub type Credentials = crate::aws::credentials::AwsCredentials; "use `AwsCredentials`" }
}

pub(crate) mod aws_sigv4 {
    deprecated! { pub type Signer<'a> = crate::aws::sigv4::SigV4Signer<'a>; "use `SigV4Signer`" }
}

pub(crate) mod azure {
    deprecated! {
        pub type Client<'a> = crate::azure::EntraClient<'a>; "use `EntraClient`"
        pub type Cloud = crate::azure::AzureCloud; "use `AzureCloud`"
        pub type Credentials = crate::azure::AzureCredentials; "use `AzureCredentials`"
    }
}

pub(crate) mod google {
    deprecated! { pub type Credentials = crate::google::GoogleCredentials; "use `GoogleCredentials`" }
}

impl AwsCredentials {
    deprecated! {
        pub async fn of_host(environment: Environment<'_>) -> Result<Self, CredentialsError> { Self::from_host(environment).await } "use `from_host`"
    }
}

impl AzureCloud {
    deprecated! { #[must_use] pub fn named(name: &str) -> Option<Self> { Self::from_name(name) } "use `from_name`" }
}

impl AzureCredentials {
    deprecated! {
        pub fn of_host(defaults: EntraClient<'_>, environment: Environment<'_>) -> Result<Self, CredentialsError> { Self::from_host(defaults, environment) } "use `from_host`"
    }
}

impl GoogleCredentials {
    deprecated! {
        pub async fn of_host(environment: Environment<'_>) -> Result<Self, CredentialsError> { Self::from_host(environment).await } "use `from_host`"
    }
}
