//! Guided setup of a CA: a new root, a new intermediate, or an import.
//!
//! Keys are always generated with the type `internal`, so the server never returns a CA's private
//! key.

use maud::{Html, html};
use serde_json::{Value, json};
use strongroom_responses::{
    access::MountLeaseTtls,
    envelope::field_names,
    pki::{GenerateIntermediateResponse, ImportPkiIssuersResponse, SignIntermediateResponse},
};

use super::{KEY_TYPES, issuer_list};
use crate::{
    client::api::{ApiResponse, json_str, warnings_in},
    layout::{page, text::with_query},
    pages::tasks::{
        duration,
        field::{ChoiceSource, InputKind, TaskField},
        form::{self, TaskForm},
        output, resource,
        task::TaskRequest,
    },
    request::page_result::{EarlyResponse, PageResult},
};

const GENERATE_ROOT_PATH: &str = "root/generate/internal";
const GENERATE_CSR_PATH: &str = "intermediate/generate/internal";
const SET_SIGNED_PATH: &str = "intermediate/set-signed";
const IMPORT_CA_PATH: &str = "config/ca";

/// Action, API path, label and description of each way to add a CA.
const ADD_CA_CHOICES: [(&str, &str, &str, &str); 4] = [
    (
        "root",
        GENERATE_ROOT_PATH,
        "Generate a root CA",
        "A new self-signed CA. Its private key never leaves the server.",
    ),
    (
        "intermediate",
        GENERATE_CSR_PATH,
        "Generate an intermediate CA",
        "A new key and a CSR, which another PKI mount or an external CA signs.",
    ),
    (
        "set-signed",
        SET_SIGNED_PATH,
        "Import a signed intermediate",
        "The certificate that an external CA has issued for a CSR from this mount.",
    ),
    (
        "import",
        IMPORT_CA_PATH,
        "Import an existing CA",
        "A CA certificate with its private key, in PEM format.",
    ),
];

const INTERMEDIATE_STEPS: [&str; 3] = [
    "Generate a key and CSR",
    "Sign the CSR",
    "Import the certificate",
];

const SUBJECT_FIELDS: [TaskField; 5] = [
    TaskField::new("common_name", "Common name", InputKind::Text)
        .hint("The name of the CA, such as `Example Root CA`.")
        .required(),
    TaskField::new("organization", "Organization", InputKind::SubjectAttribute),
    TaskField::new("key_type", "Key type", InputKind::KeyTypeAndBits(KEY_TYPES)).initial("ec:384"),
    TaskField::new("ou", "Organizational unit", InputKind::SubjectAttribute).advanced(),
    TaskField::new("country", "Country", InputKind::SubjectAttribute)
        .hint("A two-letter code.")
        .advanced(),
];

const VALIDITY: TaskField = TaskField::new("ttl", "Validity", InputKind::Duration).required();
const RAISE_MAX_TTL: TaskField = TaskField::new(
    "raise_max_ttl",
    "Raise the signing mount’s maximum TTL to this validity if it is lower",
    InputKind::Checkbox,
)
.hint(
    "The maximum TTL limits every certificate that a mount signs, and is 32 days by default. \
     Raising it also affects roles that have no maximum of their own.",
);

const CONSTRAINTS: [TaskField; 2] = [
    TaskField::new("max_path_length", "Maximum path length", InputKind::Number)
        .hint("The number of CA levels allowed below this CA.")
        .when_empty("no limit of its own")
        .advanced(),
    TaskField::new(
        "permitted_dns_domains",
        "Permitted DNS domains",
        InputKind::List,
    )
    .hint("A name constraint, one domain per line.")
    .when_empty("any domain")
    .advanced(),
];

const ISSUER_NAME: TaskField = TaskField::new("issuer_name", "Issuer name", InputKind::Text)
    .hint("A short name by which roles can refer to this CA.")
    .advanced();

/// The ways to add a CA that the user's policies allow; `None` if there is none.
pub(super) async fn render_add_ca_choices(task: &TaskRequest) -> Option<Html> {
    let paths = ADD_CA_CHOICES.map(|(_, path, ..)| task.api_path(path));
    let capabilities = task
        .user
        .capabilities_at(&paths.each_ref().map(String::as_str))
        .await;
    let allowed = ADD_CA_CHOICES
        .into_iter()
        .filter(|(_, path, ..)| capabilities.allows_write(&task.api_path(path)));
    let allowed: Vec<_> = allowed.collect();
    let choices = html! {
        @for (action, _, label, description) in &allowed {
            div.action-row.setup {
                p { (description) }
                a.button href=(setup_url(task, action)) { (label) }
            }
        }
    };
    (!allowed.is_empty()).then_some(choices)
}

/// A progress indicator, at the step with index `current`.
pub(super) fn render_steps(labels: &[&str], current: usize) -> Html {
    html! {
        ol.steps.intro {
            @for (index, label) in labels.iter().enumerate() {
                li.done[index < current] aria-current=[(index == current).then_some("step")] {
                    "Step " (index + 1)
                    b { (label) }
                }
            }
        }
    }
}

fn setup_url(task: &TaskRequest, action: &str) -> String {
    with_query(&task.section_url("issuers", ""), &[("do", action)])
}

pub(super) async fn generate_root(task: &TaskRequest) -> PageResult {
    let root_fields = [VALIDITY.initial("315360000"), RAISE_MAX_TTL, ISSUER_NAME];
    let fields = [&SUBJECT_FIELDS[..], &root_fields, &CONSTRAINTS].concat();
    // A mount without a CA has issued nothing yet, so raising its maximum TTL is selected by
    // default.
    let is_first_ca = issuer_list::list_issuers(task).await?.keys.is_empty();
    let form = TaskForm {
        values: json!({ "raise_max_ttl": is_first_ca }),
        ..TaskForm::new(task, "Generate a root CA", "Generate root CA", &fields)
    };
    let mut body = form.submitted_body().await?;
    // A CA's common name is not a host name, so it must not become a SAN.
    form::set_field(&mut body, "exclude_cn_from_sans", true);
    let response = request_ca_certificate(&form, &task.mount, GENERATE_ROOT_PATH, body).await?;
    task.redirect_with_notice(&response, &task.section_url("overview", ""), "created")
}

pub(super) async fn generate_intermediate(task: &TaskRequest) -> PageResult {
    let mut fields = SUBJECT_FIELDS;
    if let Some(name) = fields.first_mut() {
        name.hint = "The name of the CA, such as `Example Issuing CA`.";
    }
    let form = TaskForm {
        intro: render_steps(&INTERMEDIATE_STEPS, 0),
        ..TaskForm::new(task, "Generate an intermediate CA", "Generate CSR", &fields)
    };
    let mut body = form.submitted_body().await?;
    form::set_field(&mut body, "exclude_cn_from_sans", true);
    let response = form.post(GENERATE_CSR_PATH, &body).await?;
    let GenerateIntermediateResponse { csr, .. } = response.parse_data()?;
    let csr = csr.reveal();
    if task
        .user
        .secrets_engines
        .iter()
        .any(|mount| mount.mount_type == "pki" && mount.path != task.mount)
    {
        return Err(signing_form(task, csr, &response.body)
            .to_early_response(None)
            .await);
    }
    let content = render_external_signing(task, csr, &response.body);
    task.render_page("Sign the intermediate CA", &html! {}, &content)
}

const SIGNING_FIELDS: [TaskField; 6] = {
    let [path_length, domains] = CONSTRAINTS;
    [
        TaskField::new("csr", "CSR", InputKind::Hidden).required(),
        TaskField::new(
            "parent",
            "Parent CA",
            InputKind::ServerChoice(ChoiceSource::OtherPkiMounts),
        )
        .hint("The mount whose default issuer signs the CSR.")
        .required(),
        VALIDITY.initial("157680000"),
        RAISE_MAX_TTL,
        path_length.initial("0"),
        domains,
    ]
};

fn render_external_signing(task: &TaskRequest, csr: &str, response: &Value) -> Html {
    html! {
        (render_steps(&INTERMEDIATE_STEPS, 1))
        (page::warnings(response))
        section.first {
            h2 { "With an external CA" }
            p {
                "Download the CSR before you leave this page, and have it signed. The private key \
                 stays in this mount. You can import the certificate later, under Issuers."
            }
            div.actions {
                (output::render_download_button(task, "Download CSR", "intermediate-csr", csr))
                a.button href=(setup_url(task, "set-signed")) { "Import the signed certificate" }
            }
            div.gap-above { (super::x509::render_pem(csr)) }
        }
    }
}

/// The form that has another mount sign `csr`. `response` is the body whose warnings are shown.
fn signing_form<'t>(task: &'t TaskRequest, csr: &str, response: &Value) -> TaskForm<'t> {
    TaskForm {
        intro: html! {
            (render_external_signing(task, csr, response))
            section { h2 { "With a CA on this server" } }
        },
        values: json!({ "csr": csr }),
        action_url: setup_url(task, "sign"),
        ..TaskForm::new(
            task,
            "Sign the intermediate CA",
            "Sign and import",
            &SIGNING_FIELDS,
        )
    }
}

/// Has another mount sign the CSR, and imports the certificate with its chain.
pub(super) async fn sign_intermediate(task: &TaskRequest) -> PageResult {
    resource::require_form_submission(task)?;
    let csr = task.form.as_ref().map_or("", |form| form.get("csr"));
    let form = signing_form(task, csr, &Value::Null);
    let mut body = form.submitted_body().await?;
    let parent = form::take_field(&mut body, "parent");
    let mut mounts = task.user.secrets_engines.iter();
    let Some(parent) = mounts.find(|mount| mount.mount_type == "pki" && parent == mount.path)
    else {
        return Err(form
            .to_early_response(Some("Parent CA: choose a PKI mount."))
            .await);
    };

    form::set_field(&mut body, "use_csr_values", true);
    form::set_field(&mut body, "exclude_cn_from_sans", true);
    let signed =
        request_ca_certificate(&form, &parent.path, "root/sign-intermediate", body).await?;

    let intermediate: SignIntermediateResponse = signed.parse_data()?;
    let mut chain = vec![intermediate.certificate.reveal()];
    chain.extend(intermediate.ca_chain.iter().map(String::as_str));
    chain.dedup();
    let chain = chain.join("\n");
    let imported = task
        .post(SET_SIGNED_PATH, &json!({ "certificate": chain }))
        .await;
    if !imported.is_ok() {
        // The certificate exists by now, so it must not be lost.
        let content = html! {
            (page::alert(page::Severity::Error, &html! {
                "The certificate was signed, but not imported: " (imported.error_message())
            }))
            div.actions {
                (output::render_download_button(
                    task,
                    "Download certificate",
                    "intermediate",
                    &chain,
                ))
            }
        };
        return task.render_page("Import the intermediate CA", &html! {}, &content);
    }

    let warnings = [&signed, &imported].map(|response| warnings_in(&response.body));
    let combined_warnings = ApiResponse {
        body: json!({ field_names::WARNINGS: warnings.concat() }),
        ..ApiResponse::default()
    };
    task.redirect_with_notice(
        &combined_warnings,
        &task.section_url("overview", ""),
        "imported",
    )
}

/// Posts a request for a CA certificate to `relative_path` of `mount`.
///
/// The API shortens a validity above the mount's maximum TTL, with only a warning. This raises the
/// maximum if the user has chosen that, and otherwise stops before anything is signed. If the user
/// cannot read the maximum, the API's warning is shown afterwards.
async fn request_ca_certificate(
    form: &TaskForm<'_>,
    mount: &str,
    relative_path: &str,
    mut body: Value,
) -> Result<ApiResponse, EarlyResponse> {
    let user = &form.task.user;
    let may_raise = form::take_field(&mut body, RAISE_MAX_TTL.name) == true;
    let ttl = json_str(&body, "ttl").trim_end_matches('s');
    let ttl = ttl.parse::<u64>().unwrap_or_default();
    let tune_path = format!("sys/mounts/{mount}tune");
    let tuning: MountLeaseTtls = user.get(&tune_path).await.parse_data()?;

    let mut note = String::new();
    // 0 if the user may not read the mount's `tune` endpoint.
    let max_ttl = tuning.max_lease_ttl;
    if (1..ttl).contains(&max_ttl) {
        let limit_message = format!(
            "The maximum TTL of {mount} is {}",
            duration::format_exact(max_ttl)
        );
        if !may_raise {
            let reason =
                format!("{limit_message}. Choose a shorter validity, or raise the maximum.");
            return Err(form.to_early_response(Some(&reason)).await);
        }
        let tuned = user
            .post(&tune_path, &json!({ "max_lease_ttl": format!("{ttl}s") }))
            .await;
        if !tuned.is_ok() {
            let reason = format!(
                "{limit_message} and could not be raised: {}",
                tuned.error_message()
            );
            return Err(form.to_early_response(Some(&reason)).await);
        }
        note = format!(
            " (The maximum TTL of {mount} was already raised to {}.)",
            duration::format_exact(ttl)
        );
    }

    let response = user.post(&format!("{mount}{relative_path}"), &body).await;
    if !response.is_ok() {
        return Err(form
            .to_early_response(Some(&format!("{}{note}", response.error_message())))
            .await);
    }
    Ok(response)
}

pub(super) async fn set_signed(task: &TaskRequest) -> PageResult {
    let fields = [
        TaskField::new("certificate", "Signed certificate", InputKind::Multiline)
            .hint("In PEM format, followed by the certificates of its parent CAs.")
            .required(),
    ];
    let form = TaskForm {
        intro: render_steps(&INTERMEDIATE_STEPS, 2),
        ..TaskForm::new(task, "Import a signed intermediate", "Import", &fields)
    };
    submit_import(&form, SET_SIGNED_PATH).await
}

pub(super) async fn import_ca(task: &TaskRequest) -> PageResult {
    let fields = [TaskField::new(
        "pem_bundle",
        "Certificate and private key",
        InputKind::SecretMultiline,
    )
    .hint(
        "In PEM format: the CA certificate, its unencrypted private key, and the certificates of \
         any parent CAs.",
    )
    .required()];
    submit_import(
        &TaskForm::new(task, "Import an existing CA", "Import", &fields),
        IMPORT_CA_PATH,
    )
    .await
}

async fn submit_import(form: &TaskForm<'_>, relative_path: &str) -> PageResult {
    let response = form
        .post(relative_path, &form.submitted_body().await?)
        .await?;
    let imported: ImportPkiIssuersResponse = response.parse_data()?;
    let new_ids = [imported.imported_issuers, imported.imported_keys];
    let is_changed = new_ids.iter().flatten().any(|ids| !ids.is_empty());
    let notice = if is_changed { "imported" } else { "unchanged" };
    form.task
        .redirect_with_notice(&response, &form.task.section_url("overview", ""), notice)
}
