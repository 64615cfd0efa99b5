//! The auth methods of Strongroom: each is a table of endpoints, written with the kit.
//!
//! Input: requests below `auth/<mount>/`. Output: responses and, for a login, a
//! [`LoginGrant`](strongroom_kit::LoginGrant) from which the API issues a token.

#[macro_use]
mod renamed;

mod approle;
mod aws;
mod azure;
mod case_insensitive;
mod cert;
mod check;
mod cloud;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
mod gcp;
mod github;
pub mod import;
mod jose;
mod jwt;
mod kubernetes;
mod ldap;
mod metadata;
mod policies;
mod response;
mod strict_logins;
mod tables;
#[cfg(test)]
mod tests;
mod userpass;

pub use strongroom_cloud::{
    aws::{credentials as aws_credentials, partition as aws_partition, sigv4},
    azure as azure_credentials, google as google_credentials,
};
pub use strongroom_kit::lockout;

pub use self::tables::{kinds, table};
