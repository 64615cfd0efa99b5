//! `operator hsm qualify`: finds out what Strongroom can do with a token, without a cluster.
//!
//! In: the configuration of a seal. Out: a [`Report`], as text or as a [`Profile`] without secrets.
//!
//! Invariants
//! - The module runs under a node's supervisor, so the PIN guard applies and every call has a
//!   deadline. There is one login, unless the connection is lost.
//! - Only objects that this run generated are destroyed (`scratch`). The configured key is only
//!   read, and used to encrypt and decrypt.
//! - A verdict comes from the code that a node runs. An error that may be temporary gives none.
//!
//! The module is always loaded in this process, and only one run may use it at a time.

mod challenge;
mod features;
mod generation;
mod identity;
mod limits;
mod managed;
mod options;
mod profile;
mod report;
mod run;
mod scratch;
mod seal_key;
mod stanza;
mod text;
mod throughput;
mod token;
mod watch;

pub use self::{
    challenge::{ChallengeAnswer, answer_challenge, create_challenge},
    options::{Options, Progress},
    profile::Profile,
    report::{
        Device, Feature, KeyReport, KeyRole, MechanismTrial, Outage, Recovery, Report, Throughput,
        Verdict, WatchReport,
    },
    run::{qualify, watch},
};
