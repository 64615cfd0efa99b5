//! The issuer, CRL and OCSP URLs that a mount puts into certificates.

use maud::html;
use serde_json::json;

use crate::{
    client::api::{Said, at},
    pages::tasks::{
        field::{Field, Input},
        form::Form,
        output,
        task::Task,
    },
    request::outcome::Outcome,
};

const PATH: &str = "config/urls";
const TITLE: &str = "Certificate URLs";

#[rustfmt::skip]
const FIELDS: [Field; 3] = [
    Field::new("issuing_certificates", "Issuer certificate URLs", Input::List).hint("One URL per line. The mount serves its default issuer at `ca`."),
    Field::new("crl_distribution_points", "CRL distribution points", Input::List).hint("One URL per line. The mount serves the default issuer’s CRL at `crl`."),
    Field::new("ocsp_servers", "OCSP servers", Input::List).hint("One URL per line. The mount responds at `ocsp`."),
];

pub(super) async fn serve(task: &Task) -> Outcome {
    let said = task.user.expect(task.get(PATH).await)?;
    let stored = at(&said.body, "data");
    if task.form.is_none() && !task.may_write(PATH).await {
        return task.page(TITLE, &html! {}, &output::settings(&FIELDS, stored));
    }
    let namespace = task.user.api.namespace();
    let separator = if namespace.is_empty() { "" } else { "/" };
    let about = format!(
        "Certificates that are issued afterwards contain these URLs. Clients fetch them without a token, so use an address that they can reach, such as `https://strongroom.example.com/v1/{namespace}{separator}{}crl`.",
        task.mount
    );
    let form = Form {
        values: stored.clone(),
        is_edit: true,
        cancel: task.link("overview", ""),
        target: task.here(),
        ..Form::new(task, TITLE, "Save", &FIELDS).about(&about)
    };
    let changes = form.body().await?;
    if changes == json!({}) {
        return task.done(&Said::default(), &task.here(), "unchanged");
    }
    task.done(&form.post(PATH, &changes).await?, &task.here(), "saved")
}
