//! What pages share: a request's parameters, namespace and user, the user's page frame, and the
//! checks of forms.

pub(crate) mod baseline;
pub(crate) mod cross_site;
pub(crate) mod existence;
pub(crate) mod form;
pub(crate) mod namespace;
pub(crate) mod oidc;
pub(crate) mod page_frame;
pub(crate) mod page_result;
pub(crate) mod params;
pub(crate) mod user;
pub(crate) mod warnings;
