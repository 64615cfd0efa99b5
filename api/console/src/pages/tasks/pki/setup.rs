//! Guided setup of a CA: a new root, a new intermediate, or an import.
//!
//! Generated keys are always `internal`, so no CA key reaches the browser.

use maud::{Markup, html};
use serde_json::{Value, json};

use super::{KEY_TYPES, issuer_list};
use crate::{
    client::api::{Said, at, text_at, texts},
    layout::{page, text::with_query},
    pages::tasks::{
        duration,
        field::{Field, Input, Source},
        form::{self, Form},
        output, resource,
        task::Task,
    },
    request::outcome::{Outcome, Stop},
};

const GENERATE_ROOT: &str = "root/generate/internal";
const GENERATE_CSR: &str = "intermediate/generate/internal";
const SET_SIGNED: &str = "intermediate/set-signed";
const IMPORT: &str = "config/ca";

/// Action, API path, label and description of each way to add a CA.
#[rustfmt::skip]
const CHOICES: [(&str, &str, &str, &str); 4] = [
    ("root", GENERATE_ROOT, "Generate a root CA", "A new self-signed CA. Its private key never leaves the server."),
    ("intermediate", GENERATE_CSR, "Generate an intermediate CA", "A new key and a CSR, which another PKI mount or an external CA signs."),
    ("set-signed", SET_SIGNED, "Import a signed intermediate", "The certificate that an external CA has issued for a CSR from this mount."),
    ("import", IMPORT, "Import an existing CA", "A CA certificate with its private key, in PEM format."),
];

const INTERMEDIATE_STEPS: [&str; 3] = [
    "Generate a key and CSR",
    "Sign the CSR",
    "Import the certificate",
];

#[rustfmt::skip]
const SUBJECT: [Field; 5] = [
    Field::new("common_name", "Common name", Input::Text).hint("The name of the CA, such as `Example Root CA`.").required(),
    Field::new("organization", "Organization", Input::Attribute),
    Field::new("key_type", "Key type", Input::Key(KEY_TYPES)).initial("ec:384"),
    Field::new("ou", "Organizational unit", Input::Attribute).advanced(),
    Field::new("country", "Country", Input::Attribute).hint("A two-letter code.").advanced(),
];

const VALIDITY: Field = Field::new("ttl", "Validity", Input::Duration).required();
const RAISE: Field = Field::new("raise_max_ttl", "Raise the signing mount’s maximum TTL to this validity if it is lower", Input::Checkbox)
    .hint("The maximum TTL limits every certificate that a mount signs, and is 32 days by default. Raising it also affects roles that have no maximum of their own.");

#[rustfmt::skip]
const CONSTRAINTS: [Field; 2] = [
    Field::new("max_path_length", "Maximum path length", Input::Number).hint("The number of CA levels allowed below this CA.").empty("no limit of its own").advanced(),
    Field::new("permitted_dns_domains", "Permitted DNS domains", Input::List).hint("A name constraint, one domain per line.").empty("any domain").advanced(),
];

const ISSUER_NAME: Field = Field::new("issuer_name", "Issuer name", Input::Text)
    .hint("A short name by which roles can refer to this CA.")
    .advanced();

/// The ways to add a CA that the user's policies allow; `None` if there is none.
pub(super) async fn choices(task: &Task) -> Option<Markup> {
    let paths = CHOICES.map(|(_, path, ..)| task.path(path));
    let rights = task
        .user
        .rights_at(&paths.each_ref().map(String::as_str))
        .await;
    let allowed = CHOICES
        .into_iter()
        .filter(|(_, path, ..)| rights.may_write(&task.path(path)));
    let allowed: Vec<_> = allowed.collect();
    let choices = html! {
        @for (action, _, label, about) in &allowed {
            div.choice.setup { p { (about) } a.button href=(address(task, action)) { (label) } }
        }
    };
    (!allowed.is_empty()).then_some(choices)
}

/// A progress indicator, at the step with index `current`.
pub(super) fn steps(labels: &[&str], current: usize) -> Markup {
    html! {
        ol.steps.about {
            @for (index, label) in labels.iter().enumerate() {
                li.done[index < current] aria-current=[(index == current).then_some("step")] { "Step " (index + 1) b { (label) } }
            }
        }
    }
}

fn address(task: &Task, action: &str) -> String {
    with_query(&task.link("issuers", ""), &[("do", action)])
}

pub(super) async fn root(task: &Task) -> Outcome {
    let own = [VALIDITY.initial("315360000"), RAISE, ISSUER_NAME];
    let fields = [&SUBJECT[..], &own, &CONSTRAINTS].concat();
    // Without a CA, the mount has issued nothing that its limit was chosen for.
    let is_first = issuer_list::all(task).await?.keys().is_empty();
    let form = Form {
        values: json!({ "raise_max_ttl": is_first }),
        ..Form::new(task, "Generate a root CA", "Generate root CA", &fields)
    };
    let mut body = form.body().await?;
    // The name of a CA is no host name.
    form::set(&mut body, "exclude_cn_from_sans", true);
    let said = request_certificate(&form, &task.mount, GENERATE_ROOT, body).await?;
    task.done(&said, &task.link("overview", ""), "created")
}

pub(super) async fn intermediate(task: &Task) -> Outcome {
    let mut fields = SUBJECT;
    if let Some(name) = fields.first_mut() {
        name.hint = "The name of the CA, such as `Example Issuing CA`.";
    }
    let form = Form {
        intro: steps(&INTERMEDIATE_STEPS, 0),
        ..Form::new(task, "Generate an intermediate CA", "Generate CSR", &fields)
    };
    let mut body = form.body().await?;
    form::set(&mut body, "exclude_cn_from_sans", true);
    let said = form.post(GENERATE_CSR, &body).await?;
    let csr = text_at(at(&said.body, "data"), "csr");
    if task
        .user
        .stores
        .iter()
        .any(|mount| mount.kind == "pki" && mount.path != task.mount)
    {
        return Err(signing_form(task, csr, &said.body).show(None).await);
    }
    let content = external_signing(task, csr, &said.body);
    task.page("Sign the intermediate CA", &html! {}, &content)
}

#[rustfmt::skip]
const SIGNING: [Field; 6] = {
    let [path_length, domains] = CONSTRAINTS;
    [
        Field::new("csr", "CSR", Input::Hidden).required(),
        Field::new("parent", "Parent CA", Input::Pick(Source::OtherPkiMounts)).hint("The mount whose default issuer signs the CSR.").required(),
        VALIDITY.initial("157680000"),
        RAISE,
        path_length.initial("0"),
        domains,
    ]
};

fn external_signing(task: &Task, csr: &str, response: &Value) -> Markup {
    html! {
        (steps(&INTERMEDIATE_STEPS, 1))
        (page::warnings(response))
        section.first {
            h2 { "With an external CA" }
            p { "Download the CSR before you leave this page, and have it signed. The private key stays in this mount. You can import the certificate later, under Issuers." }
            div.actions {
                (output::download(task, "Download CSR", "intermediate-csr", csr))
                a.button href=(address(task, "set-signed")) { "Import the signed certificate" }
            }
            div.after { (super::x509::pem(csr)) }
        }
    }
}

fn signing_form<'t>(task: &'t Task, csr: &str, response: &Value) -> Form<'t> {
    Form {
        intro: html! { (external_signing(task, csr, response)) section { h2 { "With a CA on this server" } } },
        values: json!({ "csr": csr }),
        target: address(task, "sign"),
        ..Form::new(
            task,
            "Sign the intermediate CA",
            "Sign and import",
            &SIGNING,
        )
    }
}

/// Has another mount sign the CSR, and imports the certificate with its chain.
pub(super) async fn sign(task: &Task) -> Outcome {
    resource::require_form(task)?;
    let csr = task.form.as_ref().map_or("", |form| form.get("csr"));
    let form = signing_form(task, csr, &Value::Null);
    let mut body = form.body().await?;
    let parent = form::take(&mut body, "parent");
    let mut mounts = task.user.stores.iter();
    let Some(parent) = mounts.find(|mount| mount.kind == "pki" && parent == mount.path) else {
        return Err(form.show(Some("Parent CA: choose a PKI mount.")).await);
    };
    form::set(&mut body, "use_csr_values", true);
    form::set(&mut body, "exclude_cn_from_sans", true);
    let signed = request_certificate(&form, &parent.path, "root/sign-intermediate", body).await?;
    let mut chain = vec![text_at(at(&signed.body, "data"), "certificate")];
    chain.extend(texts(signed.field("ca_chain")));
    chain.dedup();
    let chain = chain.join("\n");
    let imported = task
        .post(SET_SIGNED, &json!({ "certificate": chain }))
        .await;
    if !imported.is_ok() {
        // The certificate exists by now, so it must not be lost.
        let content = html! {
            (page::alert(page::Mood::Act, &html! { "The certificate was signed, but not imported: " (imported.why()) }))
            div.actions { (output::download(task, "Download certificate", "intermediate", &chain)) }
        };
        return task.page("Import the intermediate CA", &html! {}, &content);
    }
    let warnings = [&signed, &imported].map(|said| texts(at(&said.body, "warnings")));
    let both = Said {
        body: json!({ "warnings": warnings.concat() }),
        ..Said::default()
    };
    task.done(&both, &task.link("overview", ""), "imported")
}

/// Posts a request for a CA certificate to `inner` of `mount`.
///
/// The API shortens a validity above the mount's maximum TTL, with only a warning. This raises the maximum if the user has chosen that,
/// and otherwise stops before anything is signed. If the user cannot read the maximum, the API's warning is shown afterwards.
async fn request_certificate(
    form: &Form<'_>,
    mount: &str,
    inner: &str,
    mut body: Value,
) -> Result<Said, Stop> {
    let user = &form.task.user;
    let may_raise = form::take(&mut body, RAISE.name) == true;
    let ttl = text_at(&body, "ttl").trim_end_matches('s');
    let ttl = ttl.parse::<u64>().unwrap_or_default();
    let tune = format!("sys/mounts/{mount}tune");
    let maximum = user.get(&tune).await.field("max_lease_ttl").as_u64();
    let mut note = String::new();
    if let Some(maximum) = maximum.filter(|maximum| *maximum < ttl) {
        let limit = format!("The maximum TTL of {mount} is {}", duration::exact(maximum));
        if !may_raise {
            let why = format!("{limit}. Choose a shorter validity, or raise the maximum.");
            return Err(form.show(Some(&why)).await);
        }
        let tuned = user
            .post(&tune, &json!({ "max_lease_ttl": format!("{ttl}s") }))
            .await;
        if !tuned.is_ok() {
            let why = format!("{limit} and could not be raised: {}", tuned.why());
            return Err(form.show(Some(&why)).await);
        }
        note = format!(
            " (The maximum TTL of {mount} was already raised to {}.)",
            duration::exact(ttl)
        );
    }
    let said = user.post(&format!("{mount}{inner}"), &body).await;
    if !said.is_ok() {
        return Err(form.show(Some(&format!("{}{note}", said.why()))).await);
    }
    Ok(said)
}

pub(super) async fn set_signed(task: &Task) -> Outcome {
    let fields = [
        Field::new("certificate", "Signed certificate", Input::Multiline)
            .hint("In PEM format, followed by the certificates of its parent CAs.")
            .required(),
    ];
    let form = Form {
        intro: steps(&INTERMEDIATE_STEPS, 2),
        ..Form::new(task, "Import a signed intermediate", "Import", &fields)
    };
    imported(&form, SET_SIGNED).await
}

pub(super) async fn import(task: &Task) -> Outcome {
    let fields = [Field::new("pem_bundle", "Certificate and private key", Input::SecretLines)
        .hint("In PEM format: the CA certificate, its unencrypted private key, and the certificates of any parent CAs.")
        .required()];
    imported(
        &Form::new(task, "Import an existing CA", "Import", &fields),
        IMPORT,
    )
    .await
}

async fn imported(form: &Form<'_>, inner: &str) -> Outcome {
    let said = form.post(inner, &form.body().await?).await?;
    let is_new = |name: &str| !texts(said.field(name)).is_empty();
    let is_changed = is_new("imported_issuers") || is_new("imported_keys");
    let notice = if is_changed { "imported" } else { "unchanged" };
    form.task
        .done(&said, &form.task.link("overview", ""), notice)
}
