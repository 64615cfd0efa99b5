//! Cases from several files that use the default configuration and inject no fault: one cluster of
//! three nodes, and one of a single node.

use strongroom_jepsen_tests::{Cluster, run_cases};

use crate::{BINARY, bad_input, hvac, seal_report, values, walkthrough};

#[test]
#[ignore = "needs SoftHSM"]
fn values_hvac_and_bad_input() {
    let mut cluster = Cluster::initialized(3, BINARY);
    run_cases!(
        cluster,
        [
            values::come_back_as_they_were_written,
            hvac::an_application_with_hvac,
            bad_input::gets_the_answers_clients_know,
        ]
    );
}

#[test]
#[ignore = "needs SoftHSM"]
fn cli_output_and_stored_responses() {
    let mut cluster = Cluster::initialized(1, BINARY);
    run_cases!(
        cluster,
        [
            walkthrough::strongroom_prints_what_bao_prints,
            seal_report::stored_responses_have_the_layer_of_their_mount_and_are_counted,
        ]
    );
}
