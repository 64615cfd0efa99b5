//! Stores the keys, issuers, certificates and revocations of another server, with their IDs and times.
//!
//! Invariants
//! - No CRL is built. The state of each is written once, by [`Authorities::finish`].
//! - Certificates and revocations are indexed as they are stored, and are never read again.

use std::collections::{BTreeMap, BTreeSet};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use strongroom_kit::{Cx, Failure, Fields, fields, pem};

use crate::{
    authorities::{Issuer, Register, USAGES, connect, crl_of, put_key},
    cert_store, crl_log, expiry_index,
    keys::PrivateKey,
    revoked,
    settings::Urls,
    x509,
};

pub use crate::acme::import::{
    AcmeAccount, acme_account, acme_binding, acme_certificate, acme_settings,
};

/// Stands for the CRL of revocations that no issuer publishes.
const NO_CRL: &str = "unassigned";

/// An issuer of the other server.
#[derive(Default)]
pub struct NewIssuer {
    /// Its ID.
    pub id: String,
    /// Empty if it has none.
    pub name: String,
    /// In PEM format.
    pub certificate: String,
    /// As in the field `usage`.
    pub usage: Vec<&'static str>,
    /// As the field of this name.
    pub leaf_not_after_behavior: &'static str,
    /// As the field of this name.
    pub revocation_signature_algorithm: &'static str,
    /// In PEM format. It only decides the order of the chain, which is open if there are cross-signed or reissued issuers.
    pub ca_chain: Vec<String>,
    /// IDs of issuers.
    pub manual_chain: Vec<String>,
    /// Milliseconds since the Unix epoch; 0 if it is not revoked.
    pub revoked_ms: u64,
    /// The fields of `config/urls`.
    pub urls: Fields,
    /// None of its CRLs has had a higher number.
    pub crl_number: u64,
}

/// What revocations are matched against.
struct Known {
    der: Vec<u8>,
    subject: Vec<u8>,
    crl: String,
    revoked_ms: u64,
    /// In DER.
    ca_chain: Vec<Vec<u8>>,
}

#[derive(Default)]
struct CrlState {
    number: u64,
    latest_ms: u64,
    size: u64,
}

/// The import of one mount. Add keys and issuers, defaults, revocations and certificates in this order, and then finish it. The rows of keys
/// and issuers must stay readable. A call that fails changes nothing here.
#[derive(Default)]
pub struct Authorities {
    register: Register,
    issuers: BTreeMap<String, Known>,
    crls: BTreeMap<String, CrlState>,
    /// Serial numbers.
    revoked: BTreeSet<String>,
    orphans: u64,
}

impl Authorities {
    /// Adds a private key in PEM format.
    pub fn add_key(&mut self, cx: Cx<'_>, id: &str, name: &str, text: &str) -> Result<(), Failure> {
        let blocks = pem::blocks(text).unwrap_or_default();
        let key = blocks.iter().find_map(|block| PrivateKey::read(&block.der));
        let key = key.ok_or_else(|| {
            Failure::bad(
                "the key is not RSA of at least 2048 bits, P-256, P-384, P-521 or Ed25519; its issuers cannot sign",
            )
        })?;
        put_key(cx, id, &key)?;
        self.register.keys.insert(id.to_owned(), name.to_owned());
        Ok(())
    }

    /// Adds an issuer. Its key is found by the public key.
    pub fn add_issuer(&mut self, cx: Cx<'_>, new: NewIssuer) -> Result<(), Failure> {
        let der = x509::certificate_of(&new.certificate)
            .ok_or_else(|| Failure::bad("failed to parse the certificate"))?;
        let parsed = x509::certificate(&der)?;
        x509::check_subject_and_key(parsed.subject(), parsed.public_key())?;
        let has_usage = |usage: &&str| match *usage {
            "read-only" => true,
            "crl-signing" if !x509::may_sign_crls(&parsed) => false,
            usage => new.usage.contains(&usage),
        };
        let usage = USAGES.into_iter().filter(has_usage);
        let usage = usage.map(str::to_owned).collect();
        let issuer = Issuer {
            certificate: BASE64_STANDARD.encode(&der),
            crl: crl_of(&parsed),
            manual_chain: new.manual_chain,
            leaf_not_after: serde_json::from_value(new.leaf_not_after_behavior.into())
                .map_err(|_| Failure::bad("its leaf_not_after_behavior is not supported"))?,
            usage,
            revocation_signature_algorithm: new.revocation_signature_algorithm.to_owned(),
            revoked_at: new.revoked_ms,
            urls: urls_of(&new.urls)?,
            ..Issuer::default()
        };
        cx.store.put(&new.id, &issuer)?;
        let state = self.crls.entry(issuer.crl.clone()).or_default();
        state.number = state.number.max(new.crl_number);
        let ca_chain = new.ca_chain.iter();
        let ca_chain = ca_chain.filter_map(|text| x509::certificate_of(text));
        let known = Known {
            subject: parsed.subject().as_raw().to_vec(),
            der: der.clone(),
            crl: issuer.crl,
            revoked_ms: new.revoked_ms,
            ca_chain: ca_chain.collect(),
        };
        self.issuers.insert(new.id.clone(), known);
        self.register.issuers.insert(new.id, new.name);
        Ok(())
    }

    /// Selects the default issuer, if it was added.
    pub fn set_default_issuer(&mut self, id: &str, follows_latest: bool) {
        if self.register.issuers.contains_key(id) {
            id.clone_into(&mut self.register.default_issuer);
        }
        self.register.default_follows_latest_issuer = follows_latest;
    }

    /// Selects the default key, if it was added.
    pub fn set_default_key(&mut self, id: &str) {
        if self.register.keys.contains_key(id) {
            id.clone_into(&mut self.register.default_key);
        }
    }

    /// Adds a revoked certificate in DER. `issuer_id` may be empty or stale. One without an issuer goes on the default issuer's CRL.
    pub fn add_revocation(
        &mut self,
        cx: Cx<'_>,
        der: &[u8],
        issuer_id: &str,
        at_ms: u64,
    ) -> Result<(), Failure> {
        let (serial, not_after) = serial_and_expiry(der)?;
        if self.revoked.contains(&serial) {
            return Ok(());
        }
        let named = self.issuers.get(issuer_id).filter(|it| it.der != der);
        let signer = match named {
            Some(named) => Some(named),
            None => self.signer_of(der)?,
        };
        let is_orphan = signer.is_none() && self.issuers.values().all(|it| it.der != der);
        let default = self.issuers.get(&self.register.default_issuer);
        let publisher = signer.or(default.filter(|_| is_orphan));
        let crl = publisher.map_or(NO_CRL, |it| it.crl.as_str()).to_owned();
        cert_store::keep(cx, &serial, der, not_after);
        self.list(cx, serial, not_after, crl, at_ms)?;
        self.orphans += u64::from(is_orphan);
        Ok(())
    }

    /// The number of revoked certificates whose issuer was not added.
    #[must_use]
    pub fn orphans(&self) -> u64 {
        self.orphans
    }

    /// Adds a certificate in DER, unless its revocation has.
    pub fn add_certificate(&self, cx: Cx<'_>, der: &[u8]) -> Result<(), Failure> {
        let (serial, not_after) = serial_and_expiry(der)?;
        if !self.revoked.contains(&serial) {
            cert_store::keep(cx, &serial, der, not_after);
        }
        Ok(())
    }

    /// Stores the register and the state of each CRL. Unless it `has_all_revocations`, no issuer may sign CRLs or OCSP responses.
    pub async fn finish(mut self, cx: Cx<'_>, has_all_revocations: bool) -> Result<(), Failure> {
        self.list_revoked_issuers(cx)?;
        for (crl, state) in &self.crls {
            crl_log::start(cx, crl, state.number, state.latest_ms, state.size)?;
        }
        for id in self.issuers.keys().filter(|_| !has_all_revocations) {
            let mut issuer = cx.store.need::<Issuer>(id).await?;
            issuer
                .usage
                .retain(|usage| !matches!(usage.as_str(), "crl-signing" | "ocsp-signing"));
            cx.store.put(id, &issuer)?;
        }
        connect(cx, &mut self.register, None).await?;
        self.order_chains(cx).await?;
        expiry_index::skip_backfill(cx)?;
        self.register.save(cx)
    }

    /// Clients keep getting each chain in the order that they know.
    async fn order_chains(&self, cx: Cx<'_>) -> Result<(), Failure> {
        for (id, known) in &self.issuers {
            let place = |member: &String| {
                let member = self.issuers.get(member)?;
                known.ca_chain.iter().position(|der| *der == member.der)
            };
            let mut issuer = cx.store.need::<Issuer>(id).await?;
            if let Some((_, above)) = issuer.chain.split_first_mut() {
                above.sort_by_key(|member| place(member).unwrap_or(usize::MAX));
            }
            cx.store.put(id, &issuer)?;
        }
        Ok(())
    }

    /// A revoked issuer is on its parent's CRL even without a revocation of its own.
    fn list_revoked_issuers(&mut self, cx: Cx<'_>) -> Result<(), Failure> {
        let mut found = Vec::new();
        for issuer in self.issuers.values().filter(|it| it.revoked_ms > 0) {
            if let Some(parent) = self.signer_of(&issuer.der)? {
                let (serial, not_after) = serial_and_expiry(&issuer.der)?;
                found.push((serial, not_after, parent.crl.clone(), issuer.revoked_ms));
            }
        }
        for (serial, not_after, crl, at_ms) in found {
            if !self.revoked.contains(&serial) {
                self.list(cx, serial, not_after, crl, at_ms)?;
            }
        }
        Ok(())
    }

    fn list(
        &mut self,
        cx: Cx<'_>,
        serial: String,
        not_after: i64,
        crl: String,
        at_ms: u64,
    ) -> Result<(), Failure> {
        revoked::put(cx, &serial, not_after, &crl, at_ms)?;
        let state = self.crls.entry(crl).or_default();
        state.latest_ms = state.latest_ms.max(at_ms);
        state.size += 1;
        self.revoked.insert(serial);
        Ok(())
    }

    /// The issuer of a certificate, other than itself. The key identifier is enough: the signature algorithm may be obsolete.
    fn signer_of(&self, der: &[u8]) -> Result<Option<&Known>, Failure> {
        let certificate = x509::certificate(der)?;
        let key_id = x509::authority_key_id(der)?;
        for known in self.issuers.values() {
            if known.subject != certificate.issuer().as_raw() || known.der == der {
                continue;
            }
            let issuer = x509::certificate(&known.der)?;
            if x509::colons(&x509::subject_key_id(&issuer)) == key_id
                || x509::is_signed_by(&certificate, &issuer)
            {
                return Ok(Some(known));
            }
        }
        Ok(None)
    }
}

pub(crate) fn serial_and_expiry(der: &[u8]) -> Result<(String, i64), Failure> {
    let certificate = x509::certificate(der)?;
    let serial = x509::serial_of(&certificate);
    if serial.is_empty() {
        return Err(Failure::bad("the certificate's serial number is 0"));
    }
    Ok((serial, certificate.validity().not_after.timestamp()))
}

fn urls_of(given: &Fields) -> Result<Urls, Failure> {
    let mut urls: Urls = fields::from_json((**given).clone())?;
    if !urls.are_ascii() {
        return Err(Failure::bad("an AIA, CRL or OCSP URL is not in ASCII"));
    }
    Ok(urls)
}

/// Stores the fields of `config/urls`. Unlike the endpoint, it accepts URLs without a scheme.
pub fn urls(cx: Cx<'_>, given: &Fields) -> Result<(), Failure> {
    cx.store.put("", &urls_of(given)?)
}
