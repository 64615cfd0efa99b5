//! Guided initialization of a cluster: distributes the key shares one at a time, then creates the
//! first administrator.
//!
//! Invariants
//! - The API returns the shares and the root token once. Between steps they are in a hidden input
//!   of the page, encrypted like a cookie, and the console stores them on no server.
//! - A share is shown until its holder has typed its last characters from a copy, and never again.
//!   The number of confirmed shares is stored in the root token's cubbyhole, so that submitting an
//!   earlier page again reveals nothing.
//! - If the new cluster is not usable within [`CLUSTER_READY_TIMEOUT`], all shares and the root
//!   token are shown at once instead, so that they are not lost.

use std::time::Duration;

use axum::response::{AppendHeaders, IntoResponse as _, Redirect};
use http::{header::SET_COOKIE, request::Parts};
use maud::{Html, html};
use serde_json::{Value, json};
use strongroom_kit::Secret;
use strongroom_responses::envelope::ResponseEnvelope;
use strongroom_responses::seal::{InitResponse, SealStatus};
use zeroize::Zeroizing;

use super::sealed::is_manual_unseal;
use crate::{
    client::{
        api::{ApiMethod, ConsoleApi, json_field},
        calls,
        known_error::KnownApiError,
        session::{self, ConsoleSession, SessionKind},
        session_lifecycle,
    },
    layout::page::{self, Severity},
    request::{
        form::FormBody,
        namespace::root_namespace_api,
        page_result::{EarlyResponse, PageResult},
        params::FormParams,
    },
};

/// Binds the ciphertext of a [`SetupProgress`] to its purpose.
const SETUP_STATE_AAD: &[u8] = b"strongroom-console-setup/1";
/// How long a new cluster may take to become usable.
const CLUSTER_READY_TIMEOUT: Duration = Duration::from_secs(30);
/// Stores the number of confirmed shares, in the root token's cubbyhole.
const PROGRESS_PATH: &str = "cubbyhole/console/setup";
/// The number of a share's last characters that its holder types to prove having a copy.
const CONFIRMATION_CHARS: usize = 6;
/// The lifetime of the first administrator's session.
const ADMINISTRATOR_SESSION_MS: u64 = 12 * 3_600_000;
const ADMINISTRATOR_POLICY: &str = "# Grants all capabilities on all paths. Use this policy \
                                    instead of a root token.\n\
                                    path \"*\" {\n  capabilities = [\"create\", \"read\", \
                                    \"update\", \"patch\", \"delete\", \"list\", \"sudo\"]\n}\n";

/// The state that each page carries, encrypted, to the next step.
struct SetupProgress {
    /// The holder of each share.
    key_holders: Vec<String>,
    shares: Vec<Zeroizing<String>>,
    threshold: usize,
    root_token: Zeroizing<String>,
    /// Whether the shares are unseal keys, not recovery keys.
    is_manual_unseal: bool,
    /// The number of shares that their holders have confirmed.
    confirmed_shares: usize,
}

/// `/ui/setup`
pub(crate) async fn show_setup(parts: Parts) -> PageResult {
    let api = root_namespace_api(&parts)?;
    let status = calls::send_without_body(&*api, None, ApiMethod::Get, "sys/seal-status").await;
    if status.parse_body::<SealStatus>()?.initialized {
        return Ok(Redirect::to("/ui/login").into_response());
    }
    Ok(render_init_page(&*api, None).await.into_response())
}

/// Renders the page of an uninitialized node. `error` is the reason and the form of a failed
/// attempt.
pub(crate) async fn render_init_page(
    api: &dyn ConsoleApi,
    error: Option<(&str, &FormParams)>,
) -> Html {
    let response = calls::send_without_body(api, None, ApiMethod::Get, "sys/seal-status").await;
    let Ok(status) = response.parse_body() else {
        return page::malformed_response_page();
    };

    let (name, purpose) = share_name_and_purpose(is_manual_unseal(&status));
    let value_or_default = |name: &str, default: &str| {
        error.map_or(default.to_owned(), |(_, form)| form.get(name).to_owned())
    };

    let content = html! {
        div.narrow {
            div.page-header {
                div {
                    h1 { "This node is not initialized" }
                    p {
                        "Initialize a new cluster on one node only. Other nodes join it \
                         automatically if they have retry_join configured."
                    }
                }
            }
            (page::warnings(&response.body))
            @if let Some((reason, _)) = error {
                (page::alert(Severity::Error, &html! { b { "Initialization failed. " } (reason) }))
            }
            form.gap-above method="post" action="/ui/setup" {
                div.field {
                    label for="keepers" { "Holders of the " (name) }
                    textarea #keepers name="keepers" rows="5" required
                        aria-describedby="keepers-hint"
                    {
                        "\n"
                        (value_or_default(
                            "keepers",
                            "Security lead\nHead of platform\nInternal auditor\nHead of IT\n\
                             Company secretary",
                        ))
                    }
                    p.hint #keepers-hint {
                        "One name per line. Each holder must be present to receive a key share. "
                        (purpose)
                    }
                }
                div.field {
                    label for="threshold" { "Key threshold: how many shares are required" }
                    input.short #threshold name="threshold" inputmode="numeric" required
                        value=(value_or_default("threshold", "3"));
                }
                div.actions {
                    button.button.primary name="do" value="init" { "Initialize the cluster" }
                }
            }
        }
    };

    page::unauthenticated_page("Initialize", "not initialized", &content)
}

/// What the shares are called, and what they are for.
fn share_name_and_purpose(manual_unseal: bool) -> (&'static str, &'static str) {
    match manual_unseal {
        true => (
            "unseal keys",
            "Every node needs the unseal keys each time it starts. If fewer than the threshold \
             remain, the data cannot be recovered.",
        ),
        false => (
            "recovery keys",
            "Nodes auto-unseal without the recovery keys. They authorize operations such as \
             generating a new root token.",
        ),
    }
}

/// Handles the form of any step.
pub(crate) async fn submit_step(parts: Parts, FormBody(form): FormBody) -> PageResult {
    let api = root_namespace_api(&parts)?;
    if form.get("do") == "init" {
        return initialize_cluster(&*api, &form).await;
    }

    let progress = SetupProgress::decrypt(&*api, form.get("progress"));
    let Some(mut progress) = progress else {
        let text =
            "Start again from the first page. If the cluster is already initialized, log in.";
        return Ok(page::message_page("This step has expired", text).into_response());
    };
    if !progress.is_latest_step(&*api).await? {
        let text = "This key share cannot be shown again. Continue on the most recent page.";
        return Ok(page::message_page("This step has expired", text).into_response());
    }
    if form.get("do") == "admin" && progress.confirmed_shares >= progress.shares.len() {
        return create_administrator(&*api, &parts, &progress, &form).await;
    }

    let share = progress
        .shares
        .get(progress.confirmed_shares)
        .cloned()
        .unwrap_or_default();
    let expected_suffix = share
        .len()
        .checked_sub(CONFIRMATION_CHARS)
        .and_then(|start| share.get(start..))
        .unwrap_or_default();
    if form.get("end").trim() != expected_suffix {
        let reason = "These are not the last characters of this share. Check your copy.";
        return Ok(progress.render(&*api, Some(reason)).into_response());
    }

    progress.confirmed_shares += 1;
    let body = json!({ "done": progress.confirmed_shares });
    let response = calls::send(
        &*api,
        Some(&progress.root_token),
        ApiMethod::Post,
        PROGRESS_PATH,
        Some(&body),
    )
    .await;
    if !response.is_ok() {
        progress.confirmed_shares -= 1;
        return Ok(progress
            .render(&*api, Some(&response.error_message()))
            .into_response());
    }
    Ok(progress.render(&*api, None).into_response())
}

async fn initialize_cluster(api: &dyn ConsoleApi, form: &FormParams) -> PageResult {
    let key_holders = form
        .get("keepers")
        .lines()
        .map(str::trim)
        .filter(|name| !name.is_empty());
    let key_holders: Vec<String> = key_holders.map(str::to_owned).collect();
    let threshold: usize = form.get("threshold").trim().parse().unwrap_or_default();

    let status = calls::send_without_body(api, None, ApiMethod::Get, "sys/seal-status").await;
    let manual_unseal = is_manual_unseal(&status.parse_body()?);
    let body = match manual_unseal {
        true => json!({
            "secret_shares": key_holders.len(),
            "secret_threshold": threshold,
            "key_holders": key_holders,
        }),
        false => json!({
            "recovery_shares": key_holders.len(),
            "recovery_threshold": threshold,
            "key_holders": key_holders,
        }),
    };
    let response = calls::send(api, None, ApiMethod::Post, "sys/init", Some(&body)).await;
    if !response.is_ok() {
        return Ok(
            render_init_page(api, Some((&response.error_message(), form)))
                .await
                .into_response(),
        );
    }

    let keys: InitResponse = response.parse_body()?;
    let warnings = page::warnings(&response.body);
    let shares = match manual_unseal {
        true => keys.keys_base64,
        false => keys.recovery_keys_base64.unwrap_or_default(),
    };
    let shares: Vec<&str> = shares.iter().map(Secret::reveal).collect();
    let progress = SetupProgress {
        key_holders,
        is_manual_unseal: manual_unseal,
        shares: shares
            .iter()
            .map(|share| (*share).to_owned().into())
            .collect(),
        threshold,
        root_token: keys.root_token.reveal().to_owned().into(),
        confirmed_shares: 0,
    };

    // Wait until the new cluster is unsealed and its only node has become the leader.
    let initial_progress = json!({ "done": 0 });
    let ready = async {
        // If a key is rejected, the node stays sealed, and all keys are shown after the timeout.
        for key in shares
            .iter()
            .take(if manual_unseal { threshold } else { 0 })
        {
            calls::send(
                api,
                None,
                ApiMethod::Post,
                "sys/unseal",
                Some(&json!({ "key": key })),
            )
            .await;
        }
        loop {
            let write_response = calls::send(
                api,
                Some(&progress.root_token),
                ApiMethod::Post,
                PROGRESS_PATH,
                Some(&initial_progress),
            )
            .await;
            if write_response.is_ok() && progress.encrypt(api).is_some() {
                return;
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };

    if tokio::time::timeout(CLUSTER_READY_TIMEOUT, ready)
        .await
        .is_err()
    {
        return Ok(render_all_keys(&shares, keys.root_token.reveal(), &warnings).into_response());
    }
    Ok(progress.render_with_alerts(api, &warnings).into_response())
}

/// Shows all keys at once, so that none is lost if the cluster is initialized but not usable yet.
fn render_all_keys(shares: &[&str], root_token: &str, warnings: &Html) -> Html {
    let content = html! {
        div.narrow {
            div.page-header {
                div {
                    h1 { "Save these keys now" }
                    p {
                        "The cluster is initialized but is not responding yet. The keys and the \
                         root token are shown only once."
                    }
                }
            }
            (warnings)
            dl.values {
                @for (index, share) in shares.iter().enumerate() {
                    dt { "Key " (index + 1) }
                    dd { (page::masked_value(&format!("key {}", index + 1), share)) }
                }
                dt { "Root token" }
                dd { (page::masked_value("root token", root_token)) }
            }
        }
    };
    page::unauthenticated_page("Initialize", "", &content)
}

impl SetupProgress {
    /// The value of the hidden input. In its JSON, `keepers` are the key holders, `done` is the
    /// number of confirmed shares, and `by_hand` means manual unseal.
    fn encrypt(&self, api: &dyn ConsoleApi) -> Option<String> {
        let shares: Vec<&str> = self.shares.iter().map(|share| share.as_str()).collect();
        let plaintext = json!({
            "keepers": self.key_holders,
            "shares": shares,
            "threshold": self.threshold,
            "token": *self.root_token,
            "done": self.confirmed_shares,
            "by_hand": self.is_manual_unseal,
        });
        let plaintext = Zeroizing::new(plaintext.to_string().into_bytes());
        session::encrypt_value(api, SETUP_STATE_AAD, &session::generate_salt()?, plaintext)
    }

    fn decrypt(api: &dyn ConsoleApi, ciphertext: &str) -> Option<Self> {
        let (_, plaintext) = session::decrypt_value(api, SETUP_STATE_AAD, ciphertext)?;
        let value: Value = serde_json::from_slice(&plaintext).ok()?;
        let number = |name| usize::try_from(json_field(&value, name).as_u64()?).ok();
        let string_list = |name| {
            let string_list = json_field(&value, name).as_array().into_iter().flatten();
            string_list
                .filter_map(|plaintext| Some(plaintext.as_str()?.to_owned()))
                .collect::<Vec<_>>()
        };
        Some(Self {
            key_holders: string_list("keepers"),
            shares: string_list("shares")
                .into_iter()
                .map(Zeroizing::new)
                .collect(),
            threshold: number("threshold")?,
            root_token: json_field(&value, "token").as_str()?.to_owned().into(),
            confirmed_shares: number("done")?,
            is_manual_unseal: json_field(&value, "by_hand") == true,
        })
    }

    /// Whether this is the latest step, and not an earlier page that was submitted again.
    async fn is_latest_step(&self, api: &dyn ConsoleApi) -> Result<bool, EarlyResponse> {
        let response =
            calls::send_without_body(api, Some(&self.root_token), ApiMethod::Get, PROGRESS_PATH)
                .await;
        if response.is_unavailable() {
            return Err(EarlyResponse::new(page::unavailable_page(&response)));
        }
        let done = response
            .data_field("done")
            .as_u64()
            .and_then(|done| usize::try_from(done).ok());
        Ok(done == Some(self.confirmed_shares))
    }

    fn render(&self, api: &dyn ConsoleApi, error: Option<&str>) -> Html {
        let alerts = html! {
            @if let Some(reason) = error { (page::alert(Severity::Error, &html! { (reason) })) }
        };
        self.render_with_alerts(api, &alerts)
    }

    fn render_with_alerts(&self, api: &dyn ConsoleApi, alerts: &Html) -> Html {
        let count = self.shares.len();
        let (name, purpose) = share_name_and_purpose(self.is_manual_unseal);
        let all_confirmed = self.confirmed_shares >= count;
        let (title, text) = if all_confirmed {
            (
                "Create the first administrator".to_owned(),
                "Creates a userpass user with all capabilities, then revokes the root token."
                    .to_owned(),
            )
        } else {
            (
                format!("Distribute the {name}"),
                format!(
                    "{purpose} Any {} of the {count} shares meet the threshold.",
                    self.threshold
                ),
            )
        };

        let steps = [
            ("Cluster", "Initialized".to_owned(), true),
            (
                "Key shares",
                format!("{} of {count} stored", self.confirmed_shares),
                all_confirmed,
            ),
            ("First administrator", "Not created yet".to_owned(), false),
        ];
        let current = if all_confirmed { 2 } else { 1 };

        let content = html! {
            div.narrow {
                div.page-header { div { h1 { (title) } p { (text) } } }
                ol.steps {
                    @for (index, (name, note, done)) in steps.iter().enumerate() {
                        li class=[done.then_some("done")]
                            aria-current=[(index == current).then_some("step")]
                        {
                            b { (name) }
                            (note)
                        }
                    }
                }
                (alerts)
                @if all_confirmed {
                    (render_administrator_form(&self.encrypt(api).unwrap_or_default()))
                } @else {
                    (self.render_share_distribution(api))
                }
            }
        };
        page::unauthenticated_page("Initialize", "initializing", &content)
    }

    fn render_share_distribution(&self, api: &dyn ConsoleApi) -> Html {
        let name = |index: usize| self.key_holders.get(index).map_or("", String::as_str);
        let ciphertext = self.encrypt(api).unwrap_or_default();
        html! {
            (page::alert(Severity::Warning, &html! {
                b { "Each share is shown once." }
                " Only its holder should see the screen. If you lose this page before the last \
                 step, start again with an empty data directory: the cluster holds no secrets yet."
            }))
            ol.shares.gap-above {
                @for (index, share) in self.shares.iter().enumerate() {
                    @if index == self.confirmed_shares {
                        li.card aria-current="step" {
                            h2 { "Share " (index + 1) ", for: " (name(index)) }
                            form method="post" action="/ui/setup" {
                                input type="hidden" name="progress" value=(ciphertext);
                                details.secret-mask.gap-above {
                                    summary {
                                        span.if-closed { "Show" }
                                        span.if-open { "Hide" }
                                        span.sr-only { " share " (index + 1) }
                                    }
                                    code { (share.as_str()) }
                                }
                                p.hint.gap-above {
                                    "Write it down or store it in your own password manager. Do \
                                     not put it in chat, email or a shared folder."
                                }
                                div.field {
                                    label for="end" {
                                        "Type the last " (CONFIRMATION_CHARS)
                                        " characters from your copy"
                                    }
                                    input.mono.short #end name="end" required
                                        minlength=(CONFIRMATION_CHARS)
                                        maxlength=(CONFIRMATION_CHARS) autocomplete="off"
                                        autocapitalize="none" spellcheck="false";
                                }
                                div.field {
                                    label.checkbox {
                                        input type="checkbox" name="stored" required;
                                        " "
                                        span { "I stored this share where only I can access it." }
                                    }
                                }
                                div.actions {
                                    button.button.primary name="do" value="stored" {
                                        "Confirm share " (index + 1) " and hide it permanently"
                                    }
                                }
                            }
                        }
                    } @else {
                        li {
                            b { "Share " (index + 1) }
                            span { (name(index)) }
                            @if index < self.confirmed_shares {
                                span.success { "Stored" }
                            } @else {
                                span.muted { "Pending" }
                            }
                        }
                    }
                }
            }
        }
    }
}

fn render_administrator_form(progress: &str) -> Html {
    html! {
        form.gap-above method="post" action="/ui/setup" {
            input type="hidden" name="progress" value=(progress);
            div.field {
                label for="name" { "Username" }
                input #name name="name" required autocomplete="username" autocapitalize="none"
                    spellcheck="false";
            }
            div.field {
                label for="password" { "Password" }
                input #password name="password" type="password" required minlength="12"
                    autocomplete="new-password" aria-describedby="password-hint";
                p.hint #password-hint { "At least 12 characters." }
            }
            div.actions {
                button.button.primary name="do" value="admin" { "Create administrator and log in" }
            }
        }
    }
}

async fn create_administrator(
    api: &dyn ConsoleApi,
    parts: &Parts,
    progress: &SetupProgress,
    form: &FormParams,
) -> PageResult {
    let name = form.get("name").trim();
    let password = form.get("password");
    if name.is_empty() || name.contains('/') || password.chars().count() < 12 {
        let reason = "Enter a username without a slash and a password of at least 12 characters.";
        return Ok(progress.render(api, Some(reason)).into_response());
    }

    let root_token = Some(progress.root_token.as_str());
    let user = json!({ "password": password, "token_policies": ["administrator"] });
    for (path, body) in [
        (
            "sys/policies/acl/administrator",
            json!({ "policy": ADMINISTRATOR_POLICY }),
        ),
        (
            "sys/auth/userpass",
            json!({
                "type": "userpass",
                "description": "Users",
                "config": { "listing_visibility": "unauth" },
            }),
        ),
        (&format!("auth/userpass/users/{name}"), user),
    ] {
        let response = calls::send(api, root_token, ApiMethod::Post, path, Some(&body)).await;
        // An earlier attempt may have enabled the auth method.
        let is_already_enabled = path == "sys/auth/userpass"
            && response.known_error() == Some(KnownApiError::AlreadyInUse);
        if !response.is_ok() && !is_already_enabled {
            return Ok(progress
                .render(api, Some(&response.error_message()))
                .into_response());
        }
    }

    let path = format!("auth/userpass/login/{name}");
    let response = calls::send(
        api,
        None,
        ApiMethod::Post,
        &path,
        Some(&json!({ "password": password })),
    )
    .await;
    // An unreadable response counts as a failed login, so that the page keeps the setup's progress.
    let ResponseEnvelope { auth, .. } = response.parse_envelope().unwrap_or_default();
    let admin_token = auth.as_ref().map_or("", |auth| auth.client_token.reveal());
    let expires_at_ms = api.now_ms() + ADMINISTRATOR_SESSION_MS;
    let session = match ConsoleSession::new(admin_token, SessionKind::DedicatedToken, expires_at_ms)
    {
        Some(session) if !admin_token.is_empty() => session_lifecycle::store(api, session).await,
        Some(_) | None => Err(response.error_message()),
    };
    let cookie = session.and_then(|session| {
        session
            .set_cookie_header(api, &parts.headers)
            .ok_or_else(|| response.error_message())
    });
    let cookie = match cookie {
        Ok(cookie) => cookie,
        Err(reason) => return Ok(progress.render(api, Some(&reason)).into_response()),
    };

    // Revoke the root token only now that the administrator has logged in.
    let revoked =
        calls::send_without_body(api, root_token, ApiMethod::Post, "auth/token/revoke-self").await;
    if !revoked.is_ok() {
        let reason = format!(
            "The root token could not be revoked. Try again. {}",
            revoked.error_message()
        );
        return Ok(progress.render(api, Some(&reason)).into_response());
    }
    Ok((
        AppendHeaders([(SET_COOKIE, cookie)]),
        Redirect::to("/ui/cluster"),
    )
        .into_response())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::MockConsoleApi;

    #[test]
    fn the_setup_progress_is_encrypted() {
        let api = MockConsoleApi::default();
        let progress = SetupProgress {
            key_holders: vec!["Ada".to_owned()],
            shares: vec!["secret-share".to_owned().into()],
            threshold: 1,
            is_manual_unseal: false,
            root_token: "hvs.root".to_owned().into(),
            confirmed_shares: 0,
        };
        let ciphertext = progress.encrypt(&api).unwrap();
        assert!(!ciphertext.contains("secret"));
        let decrypted = SetupProgress::decrypt(&api, &ciphertext).unwrap();
        assert_eq!(
            (
                decrypted.key_holders,
                decrypted.confirmed_shares,
                decrypted.root_token.as_str()
            ),
            (progress.key_holders, 0, "hvs.root")
        );
        assert_eq!(decrypted.shares[0].as_str(), "secret-share");
        assert!(SetupProgress::decrypt(&api, &ciphertext[1..]).is_none());
    }
}
