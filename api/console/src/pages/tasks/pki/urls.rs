//! The issuer, CRL and OCSP URLs that a mount puts into certificates.

use maud::html;
use serde_json::json;

use crate::{
    client::api::ApiResponse,
    pages::tasks::{
        field::{InputKind, TaskField},
        form::TaskForm,
        output,
        task::TaskRequest,
    },
    request::page_result::PageResult,
};

const PATH: &str = "config/urls";
const TITLE: &str = "Certificate URLs";

const FIELDS: [TaskField; 3] = [
    TaskField::new(
        "issuing_certificates",
        "Issuer certificate URLs",
        InputKind::List,
    )
    .hint("One URL per line. The mount serves its default issuer at `ca`."),
    TaskField::new(
        "crl_distribution_points",
        "CRL distribution points",
        InputKind::List,
    )
    .hint("One URL per line. The mount serves the default issuer’s CRL at `crl`."),
    TaskField::new("ocsp_servers", "OCSP servers", InputKind::List)
        .hint("One URL per line. The mount responds at `ocsp`."),
];

pub(super) async fn serve(task: &TaskRequest) -> PageResult {
    let response = task.user.require_success(task.get(PATH).await)?;
    let stored = response.raw_data();
    if task.form.is_none() && !task.may_write(PATH).await {
        return task.render_page(TITLE, &html! {}, &output::render_settings(&FIELDS, stored));
    }

    let namespace = task.user.api.namespace();
    let separator = if namespace.is_empty() { "" } else { "/" };
    let description = format!(
        "Certificates that are issued afterwards contain these URLs. Clients fetch them without a \
         token, so use an address that they can reach, such as \
         `https://strongroom.example.com/v1/{namespace}{separator}{}crl`.",
        task.mount
    );
    let form = TaskForm {
        values: stored.clone(),
        is_edit: true,
        cancel_url: task.section_url("overview", ""),
        action_url: task.current_url(),
        ..TaskForm::new(task, TITLE, "Save", &FIELDS).with_description(&description)
    };

    let changes = form.submitted_body().await?;
    if changes == json!({}) {
        return task.redirect_with_notice(
            &ApiResponse::default(),
            &task.current_url(),
            "unchanged",
        );
    }
    task.redirect_with_notice(
        &form.post(PATH, &changes).await?,
        &task.current_url(),
        "saved",
    )
}
