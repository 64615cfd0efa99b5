//! The cases that need three nodes with the default configuration and inject no fault, on one
//! cluster.

use strongroom_jepsen_tests::{Cluster, run_cases};

use crate::{BINARY, bad_input, hvac, values};

#[test]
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
