//! Orders, what must be proved for them, and the certificates that come of them.

use serde::Deserialize;
use serde_json::{Value, json};
use strongroom_kit::{Answer, Cx, Envelope, Failure, Seconds, made};
use x509_parser::certificate::X509Certificate;
use zeroize::Zeroizing;

use super::{
    challenges,
    directory::{Directory, id_in_path},
    from_level_2,
    jws::{Jws, decode, encode},
    now,
    problem::{Kind, Outcome, Problem, Refused},
    records::{Authorization, Challenge, Identifier, Order, Owner, authorization_of, place},
    request::{by_account, by_key, finish, json_answer},
    schedule,
};
use crate::{
    asn1,
    authorities::{DEFAULT, Issuer, NotAfter, Signer, chain},
    cert_store,
    issue::{Made, check_key},
    name_syntax::is_host,
    names::Rules,
    revocation,
    revoked::Revocation,
    role::{Role, USAGE},
    template::{Template, Wanted},
    time,
    x509::{self, Csr},
};

/// Seconds for which names can be proved and the certificate fetched.
const ORDER_LIFE: i64 = 24 * 3600;
/// Names in an order.
const MOST_NAMES: usize = 100;

/// The role that decides in a directory.
async fn role_of(cx: Cx<'_>, directory: &Directory) -> Result<Role, Refused> {
    let policy = directory.settings.default_directory_policy.as_str();
    let name = match (&directory.role, policy) {
        (Some(name), _) => Some(name.as_str()),
        (None, "forbid") => {
            let why = "the default directory is not allowed by default_directory_policy: use the directory of a role";
            return Err(Problem::new(Kind::Unauthorized, why).into());
        }
        (None, policy) => policy.strip_prefix("role:"),
    };
    let mut role = match name {
        Some(name) => {
            directory.check_role(name)?;
            let role = cx.store.get::<Role>(name).await?;
            let role = role.ok_or_else(|| Problem::new(Kind::Malformed, "role does not exist"))?;
            role.for_caller(cx).await?
        }
        None => Role {
            enforce_hostnames: true,
            key_usage: USAGE.map(str::to_owned).to_vec(),
            server_flag: true,
            ..Role::open()
        },
    };
    if !directory.settings.allow_role_ext_key_usage {
        role.server_flag = true;
        role.client_flag = false;
        role.code_signing_flag = false;
        role.email_protection_flag = false;
        role.ext_key_usage.clear();
        role.ext_key_usage_oids.clear();
    }
    let most = role.max_ttl.or(cx.request.mount.max_lease_ttl);
    role.max_ttl = Seconds(most.min(directory.settings.max_ttl.0));
    role.ttl = Seconds(
        role.ttl
            .or(cx.request.mount.default_lease_ttl)
            .min(role.max_ttl.0),
    );
    role.require_cn = false;
    role.use_csr_common_name = true;
    role.use_csr_sans = true;
    // Else it could be neither fetched nor revoked.
    role.no_store = false;
    if let Some(issuer) = &directory.issuer {
        role.issuer_ref.clone_from(issuer);
    } else if role.issuer_ref.is_empty() {
        DEFAULT.clone_into(&mut role.issuer_ref);
    }
    directory.check_issuer(cx, &role.issuer_ref).await?;
    Ok(role)
}

pub(super) async fn status(
    cx: Cx<'_>,
    account: &str,
    order: &Order,
) -> Result<&'static str, Failure> {
    if order.serial.is_some() {
        return Ok("valid");
    }
    if order.expires < now(cx) {
        return Ok("invalid");
    }
    let mut status = "ready";
    for id in &order.authorizations {
        let authorization = cx.store.get::<Authorization>(&place(account, id)).await?;
        match authorization.as_ref().map(|one| one.status.as_str()) {
            Some("valid") => {}
            Some("pending") => status = "pending",
            _ => return Ok("invalid"),
        }
    }
    Ok(status)
}

async fn answer(
    cx: Cx<'_>,
    directory: &Directory,
    code: u16,
    (account, id): (&str, &str),
    order: &Order,
) -> Outcome {
    let url = directory.url(&format!("order/{id}"));
    let authorizations = order.authorizations.iter();
    let authorizations = authorizations.map(|id| directory.url(&format!("authorization/{id}")));
    let mut body = json!({
        "status": status(cx, account, order).await?,
        "expires": time::text(order.expires),
        "identifiers": order.identifiers,
        "authorizations": authorizations.collect::<Vec<_>>(),
        "finalize": format!("{url}/finalize"),
    });
    if let (Some(_), Value::Object(fields)) = (&order.serial, &mut body) {
        fields.insert("certificate".to_owned(), format!("{url}/cert").into());
    }
    let mut answer = json_answer(code, &body)?;
    answer.headers.push(("location", url));
    Ok(answer)
}

/// `acme/new-order`.
pub(crate) async fn make(cx: Cx<'_>, jws: Jws) -> Result<Answer, Failure> {
    finish(cx, made(cx, &jws).await).await
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct NewOrder {
    identifiers: Vec<Identifier>,
    not_before: Option<String>,
    not_after: Option<String>,
}

async fn made(cx: Cx<'_>, jws: &Jws) -> Outcome {
    let (signed, account, _) = by_account(cx, jws).await?;
    let directory = &signed.directory;
    let mut wanted: NewOrder = signed.said()?;
    if wanted.not_before.is_some() || wanted.not_after.is_some() {
        let why =
            "'notBefore' and 'notAfter' are not supported: the role determines the validity period";
        return Err(Problem::new(Kind::Malformed, why).into());
    }
    if wanted.identifiers.is_empty() || wanted.identifiers.len() > MOST_NAMES {
        let why = format!("an order must have 1 to {MOST_NAMES} identifiers");
        return Err(Problem::new(Kind::Malformed, why).into());
    }
    let role = role_of(cx, directory).await?;
    for identifier in &mut wanted.identifiers {
        identifier.value = identifier.value.to_ascii_lowercase();
        identifier.check(&role)?;
    }
    let expires = now(cx) + ORDER_LIFE;
    let mut authorizations = Vec::new();
    for identifier in &wanted.identifiers {
        let id = made::uuid().map_err(Failure::from)?;
        let authorization = identifier.authorization(expires)?;
        cx.store.put(&place(&account, &id), &authorization)?;
        authorizations.push(id);
    }
    let order = Order {
        identifiers: wanted.identifiers,
        authorizations,
        expires,
        serial: None,
        issuer: String::new(),
        not_after: None,
    };
    let id = made::uuid().map_err(Failure::from)?;
    cx.store.put(&place(&account, &id), &order)?;
    schedule::add_order(cx, &account, &id, &order)?;
    answer(cx, directory, 201, (&account, &id), &order).await
}

impl Identifier {
    fn check(&self, role: &Role) -> Result<(), Problem> {
        let display_name = "";
        let rules = Rules { role, display_name };
        let mut names = asn1::AltNames::default();
        match self.kind.as_str() {
            "dns" if is_host(&self.value) && !self.value.ends_with('.') => {
                names.dns.push(self.value.clone());
            }
            "ip" => match self.value.parse() {
                Ok(ip) => names.ips.push(ip),
                Err(_) => {
                    return Err(Problem::new(
                        Kind::Malformed,
                        "the identifier is not a valid IP address",
                    ));
                }
            },
            "dns" => {
                return Err(Problem::new(
                    Kind::RejectedIdentifier,
                    "the identifier is not a valid DNS name",
                ));
            }
            _ => {
                let why = "the identifier type must be dns or ip";
                return Err(Problem::new(Kind::UnsupportedIdentifier, why));
            }
        }
        rules
            .check_alt_names(&names, "the API")
            .map_err(|why| Problem::new(Kind::RejectedIdentifier, why.to_string()))
    }

    fn authorization(&self, expires: i64) -> Result<Authorization, Failure> {
        let (name, wildcard) = match self.value.strip_prefix("*.") {
            Some(name) => (name, true),
            None => (self.value.as_str(), false),
        };
        let kinds: &[&str] = match (self.kind.as_str(), wildcard) {
            ("ip", _) => &["http-01", "tls-alpn-01"],
            (_, true) => &["dns-01"],
            (_, false) => &["http-01", "dns-01", "tls-alpn-01"],
        };
        let mut challenges = Vec::new();
        for kind in kinds {
            challenges.push(Challenge {
                kind: (*kind).to_owned(),
                token: encode(&*made::bytes(32)?),
                status: "pending".to_owned(),
                validated_ms: 0,
                error: None,
            });
        }
        Ok(Authorization {
            identifier: Self {
                kind: self.kind.clone(),
                value: name.to_owned(),
            },
            wildcard,
            status: "pending".to_owned(),
            expires,
            challenges,
        })
    }
}

async fn order_of(cx: Cx<'_>, account: &str) -> Result<(String, Order), Refused> {
    let id = id_in_path(cx).to_owned();
    let order = cx.store.get::<Order>(&place(account, &id)).await?;
    let order =
        order.ok_or_else(|| Problem::new(Kind::Malformed, "the account has no such order"))?;
    Ok((id, order))
}

/// `acme/order/{order_id}`.
pub(crate) async fn show(cx: Cx<'_>, jws: Jws) -> Result<Answer, Failure> {
    finish(cx, shown(cx, &jws).await).await
}

async fn shown(cx: Cx<'_>, jws: &Jws) -> Outcome {
    let (signed, account, owner) = by_account(cx, jws).await?;
    let (id, order) = order_of(cx, &account).await?;
    let directory = &signed.directory;
    let is_processing = challenges::retry_order(cx, directory, (&account, &owner), &order).await?;
    let response = answer(cx, directory, 200, (&account, &id), &order).await?;
    Ok(challenges::with_retry_after(response, is_processing))
}

/// `acme/orders`.
pub(crate) async fn list(cx: Cx<'_>, jws: Jws) -> Result<Answer, Failure> {
    finish(cx, listed(cx, &jws).await).await
}

async fn listed(cx: Cx<'_>, jws: &Jws) -> Outcome {
    let (signed, account, _) = by_account(cx, jws).await?;
    let ids = cx.store.names::<Order>(&account).await?;
    let orders = ids
        .iter()
        .map(|id| signed.directory.url(&format!("order/{id}")));
    json_answer(200, &json!({ "orders": orders.collect::<Vec<_>>() }))
}

/// `acme/authorization/{auth_id}`.
pub(crate) async fn authorization(cx: Cx<'_>, jws: Jws) -> Result<Answer, Failure> {
    finish(cx, authorized(cx, &jws).await).await
}

#[derive(Deserialize)]
struct Deactivation {
    #[serde(default)]
    status: String,
}

async fn authorized(cx: Cx<'_>, jws: &Jws) -> Outcome {
    let (signed, account, owner) = by_account(cx, jws).await?;
    let id = id_in_path(cx);
    let (place, mut authorization) = authorization_of(cx, &account, id).await?;
    let wanted: Deactivation = signed.said()?;
    if wanted.status == "deactivated" {
        authorization.status = wanted.status;
        cx.store.put(&place, &authorization)?;
    }
    let directory = &signed.directory;
    challenges::validate(cx, directory, &owner, &place, &mut authorization).await?;
    let challenges = authorization.challenges.iter();
    let challenges = challenges.map(|challenge| challenge.json(directory, id));
    let mut body = json!({
        "identifier": authorization.identifier,
        "status": authorization.status,
        "expires": time::text(authorization.expires),
        "challenges": challenges.collect::<Vec<_>>(),
    });
    if let (true, Value::Object(fields)) = (authorization.wildcard, &mut body) {
        fields.insert("wildcard".to_owned(), true.into());
    }
    let is_processing = authorization.is_processing(cx);
    Ok(challenges::with_retry_after(
        json_answer(200, &body)?,
        is_processing,
    ))
}

/// `acme/order/{order_id}/finalize`.
pub(crate) async fn finalize(cx: Cx<'_>, jws: Jws) -> Result<Answer, Failure> {
    finish(cx, finalized(cx, &jws).await).await
}

#[derive(Deserialize)]
struct Finalize {
    csr: String,
}

async fn finalized(cx: Cx<'_>, jws: &Jws) -> Outcome {
    let (signed, account, holder) = by_account(cx, jws).await?;
    let directory = &signed.directory;
    let (id, mut order) = order_of(cx, &account).await?;
    let status = status(cx, &account, &order).await?;
    if status != "ready" {
        let why = format!("the order is {status}, not ready");
        return Err(Problem::new(Kind::OrderNotReady, why).into());
    }
    let wanted: Finalize = signed.said()?;
    let der = decode(&wanted.csr)?;
    let bad = |why: &Failure| Refused::from(Problem::new(Kind::BadCsr, why.to_string()));
    let of_client = |failure: Failure| {
        if matches!(failure, Failure::BadRequest(_)) {
            bad(&failure)
        } else {
            Refused::Failure(failure)
        }
    };
    let csr = Csr::read(&der).map_err(of_client)?;
    order.check(&csr).map_err(|why| bad(&why))?;
    // RFC 8555 §11.1.
    if holder.key.is(csr.public()) {
        let why = "the certificate's public key must not be the account key";
        return Err(Problem::new(Kind::BadCsr, why).into());
    }
    let role = role_of(cx, directory).await?;
    check_key(&role, &csr).map_err(of_client)?;
    let signer = Signer::find(cx, &role.issuer_ref, "issuing-certificates").await?;
    let issuer = x509::certificate(&signer.der)?;
    // What it would outlive is a question for the operator, not for a program.
    let behavior = NotAfter::Truncate;
    let wanted = Wanted::default();
    let template = Template::of(cx, &role, &wanted, Some(&csr), Some(&issuer), behavior);
    let mut template = template.map_err(of_client)?;
    // A role's `not_after` overrides its TTLs.
    let latest = now(cx).saturating_add_unsigned(directory.settings.max_ttl.0);
    template.not_after = template.not_after.min(latest);
    order.not_after = from_level_2(cx, template.not_after);
    let not_after = template.not_after;
    let made = Made {
        role: &role,
        signer: &signer,
        template,
        public: csr.public().raw,
        extra: Vec::new(),
        subject: None,
    };
    let (serial, _) = made.sign(cx).await?;
    let owner = Owner {
        account: account.clone(),
    };
    cx.store.put(&serial, &owner)?;
    schedule::mark_issued(cx, &account, &id, &order, not_after);
    order.serial = Some(serial);
    order.issuer.clone_from(&signer.id);
    cx.store.put(&place(&account, &id), &order)?;
    answer(cx, directory, 200, (&account, &id), &order).await
}

impl Order {
    /// A request for a certificate holds the names of the order, all of them and no other.
    fn check(&self, csr: &Csr<'_>) -> Result<(), Failure> {
        let names = csr.names()?;
        if !names.emails.is_empty() || !names.uris.is_empty() || !names.others.is_empty() {
            return Err(Failure::bad("the CSR may only contain DNS and IP SANs"));
        }
        let of = |kind: &str, value: String| (kind.to_owned(), value);
        let common = x509::part(csr.subject(), asn1::COMMON_NAME).filter(|name| !name.is_empty());
        let common = common.map(|name| match name.parse::<std::net::IpAddr>() {
            Ok(ip) => of("ip", ip.to_string()),
            Err(_) => of("dns", name.to_ascii_lowercase()),
        });
        let dns = names
            .dns
            .iter()
            .map(|name| of("dns", name.to_ascii_lowercase()));
        let ips = names.ips.iter().map(|ip| of("ip", ip.to_string()));
        let mut asked: Vec<_> = dns.chain(ips).chain(common).collect();
        let ordered = self.identifiers.iter();
        let mut ordered: Vec<_> = ordered
            .map(|one| match one.value.parse::<std::net::IpAddr>() {
                Ok(ip) => of(&one.kind, ip.to_string()),
                Err(_) => of(&one.kind, one.value.clone()),
            })
            .collect();
        for names in [&mut asked, &mut ordered] {
            names.sort_unstable();
            names.dedup();
        }
        if asked == ordered {
            return Ok(());
        }
        Err(Failure::bad(
            "the names in the CSR do not match the identifiers of the order",
        ))
    }
}

/// `acme/order/{order_id}/cert`.
pub(crate) async fn certificate(cx: Cx<'_>, jws: Jws) -> Result<Answer, Failure> {
    finish(cx, fetched(cx, &jws).await).await
}

async fn fetched(cx: Cx<'_>, jws: &Jws) -> Outcome {
    let (_, account, _) = by_account(cx, jws).await?;
    let (_, order) = order_of(cx, &account).await?;
    let Some(serial) = &order.serial else {
        let why = "the order has no certificate yet";
        return Err(Problem::new(Kind::OrderNotReady, why).into());
    };
    let der = cert_store::find(cx, serial).await?;
    let der = der.ok_or_else(|| {
        Problem::new(
            Kind::Malformed,
            "the certificate has expired and is no longer stored",
        )
    })?;
    let mut text = x509::pem("CERTIFICATE", &der);
    if let Some(issuer) = cx.store.get::<Issuer>(&order.issuer).await? {
        text.push_str(&chain(cx, &issuer).await?.concat());
    }
    Ok(Answer {
        status: Some(200),
        envelope: Envelope::Raw("application/pem-certificate-chain"),
        data: Some(Zeroizing::new(text.into_bytes())),
        ..Answer::default()
    })
}

/// `acme/revoke-cert`.
pub(crate) async fn revoke(cx: Cx<'_>, jws: Jws) -> Result<Answer, Failure> {
    finish(cx, revoked(cx, &jws).await).await
}

#[derive(Deserialize)]
struct Revoke {
    certificate: String,
}

async fn revoked(cx: Cx<'_>, jws: &Jws) -> Outcome {
    let is_by_account = jws.header()?.kid.is_some();
    let not_yours = || {
        Problem::new(
            Kind::Unauthorized,
            "the request is not signed by the account that ordered the certificate, or by the certificate's key",
        )
    };
    let der = if is_by_account {
        let (signed, account, _) = by_account(cx, jws).await?;
        let der = decode(&signed.said::<Revoke>()?.certificate)?;
        let serial = serial_of(&der)?;
        let owner = cx.store.get::<Owner>(&serial).await?;
        if owner.is_none_or(|owner| owner.account != account) {
            return Err(not_yours().into());
        }
        der
    } else {
        let (signed, key) = by_key(cx, jws).await?;
        let der = decode(&signed.said::<Revoke>()?.certificate)?;
        if !key.is(x509::certificate(&der)?.public_key()) {
            return Err(not_yours().into());
        }
        der
    };
    let serial = serial_of(&der)?;
    // What has the same number and is not the same was not made here.
    if cert_store::find(cx, &serial).await?.as_ref() != Some(&der) {
        return Err(Problem::new(Kind::Malformed, "no such certificate").into());
    }
    if cx.store.get::<Revocation>(&serial).await?.is_some() {
        return Err(
            Problem::new(Kind::AlreadyRevoked, "the certificate is already revoked").into(),
        );
    }
    revocation::revoke_and_commit(cx, &serial, &der).await?;
    Ok(Answer {
        status: Some(200),
        ..Answer::default()
    })
}

fn serial_of(der: &[u8]) -> Result<String, Failure> {
    let certificate: X509Certificate<'_> = x509::certificate(der)?;
    Ok(x509::serial_of(&certificate))
}
