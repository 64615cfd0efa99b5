//! The order of a run's steps, and the verdicts that their outcomes lead to.

use std::{sync::Arc, time::Duration};

use cryptoki::session::Session;

use super::{
    features, generation, identity, limits, managed,
    options::{Options, Progress},
    report::{Feature, Report, Verdict},
    scratch::{self, ScratchKeys},
    seal_key::{self, TestedKey},
    stanza::Stanza,
    throughput,
    token::{StepError, Token, copy_settings},
};
use crate::{
    config::KeyOrigin,
    error::{HsmError, HsmFault},
    mechanism::Mechanism,
    pkcs11::{
        config::HsmConfig,
        keys::{
            attributes,
            conn::HsmConnection,
            managed::key::HsmKeyType,
            provision::{self, FIRST_KEY_VERSION, SealKeySpec},
        },
        supervisor::{connector::draw_seed, shared::SeedSink},
    },
};

/// Each type of managed key, with the mechanisms of which it needs one. The sizes are those that
/// are quickest to generate.
const MANAGED_KEYS: [(Feature, HsmKeyType, &[&str]); 3] = [
    (Feature::ManagedAes, HsmKeyType::Aes, &["CKM_AES_GCM"]),
    (
        Feature::ManagedRsa,
        HsmKeyType::Rsa(2048),
        &["CKM_RSA_PKCS", "CKM_RSA_PKCS_PSS"],
    ),
    (Feature::ManagedEc, HsmKeyType::Ec(256), &["CKM_ECDSA"]),
];
const NO_GENERATION: &str = "it needs a generated key, and this run generates none";

type FeatureTest = fn(&HsmConnection, &Session, &TestedKey) -> Result<String, HsmFault>;

/// Logs in, tests the token, and removes the keys that it generated. Do not drop the future: use
/// [`Options::stop`].
///
/// # Errors
/// If there is no login, and so no change to the token. Later errors are in the report.
pub async fn qualify(
    config: HsmConfig,
    options: &Options,
    progress: Progress<'_>,
) -> Result<Report, HsmError> {
    let mut run = Run::start(config, options, progress).await?;
    let outcome = Box::pin(run.test_everything()).await;
    let skipped = outcome.as_ref().err().map(StepError::reason);
    let mut report = run.finish(outcome).await;

    let verdict = |feature| {
        let untested = || Verdict {
            feature,
            supported: None,
            reason: skipped.clone().unwrap_or_default(),
        };
        report.verdict(feature).cloned().unwrap_or_else(untested)
    };
    report.verdicts = Feature::ALL.map(verdict).into();

    let unseal = report.verdict(Feature::Unseal);
    if unseal.is_some_and(|verdict| verdict.supported.is_none()) && report.failures.is_empty() {
        report.failures.push("no seal key was tested".to_owned());
    }
    Ok(report)
}

/// Like [`qualify`], but uses one key continuously and reports the outages, until
/// [`Options::stop`] is set or `limit` has passed.
///
/// # Errors
/// As [`qualify`].
pub async fn watch(
    config: HsmConfig,
    options: &Options,
    limit: Option<Duration>,
    progress: Progress<'_>,
) -> Result<Report, HsmError> {
    let mut run = Run::start(config, options, progress).await?;
    let outcome = Box::pin(async {
        run.identify().await?;
        let key = run.select_key().await?;
        let watched = super::watch::observe(&run.token, &key, limit, run.progress).await?;
        run.report.watch = Some(watched);
        Ok(())
    })
    .await;
    Ok(run.finish(outcome).await)
}

struct Run<'a> {
    token: Token,
    options: &'a Options,
    progress: Progress<'a>,
    scratch: ScratchKeys,
    report: Report,
}

impl<'a> Run<'a> {
    async fn start(
        config: HsmConfig,
        options: &'a Options,
        progress: Progress<'a>,
    ) -> Result<Self, HsmError> {
        let scratch = ScratchKeys::new()?;
        let report = Report {
            private_names: vec![config.key_label.clone(), config.hmac_label()],
            ..Report::default()
        };
        progress("Logging in");
        Ok(Self {
            token: Token::connect(config, options).await?,
            options,
            progress,
            scratch,
            report,
        })
    }

    async fn finish(mut self, outcome: Result<(), StepError>) -> Report {
        if let Err(error) = outcome {
            self.report.failures.push(error.reason());
        }
        if !self.scratch.is_empty() {
            (self.progress)("Removing the temporary keys");
            self.report.unremoved_keys = self.scratch.remove(&self.token).await;
        }
        self.token.module.shutdown().await;
        self.report
    }

    fn may_generate(&self) -> bool {
        self.token.config.generate_key && !self.options.use_existing_key
    }

    async fn test_everything(&mut self) -> Result<(), StepError> {
        self.identify().await?;
        let key = match self.select_key().await {
            Ok(key) => Some(key),
            Err(StepError::Unsupported(_, diagnosis)) if diagnosis.is_failed_generation => {
                let advice = self.vendor_key_advice();
                self.add_verdict(Feature::Unseal, None, &advice);
                for feature in [Feature::Envelope, Feature::Direct, Feature::Rotation] {
                    self.add_verdict(feature, None, "there is no seal key yet");
                }
                None
            }
            Err(error) => {
                self.judge(Feature::Unseal, Err(error))?;
                for feature in [Feature::Envelope, Feature::Direct, Feature::Rotation] {
                    self.add_verdict(feature, Some(false), "there is no usable seal key");
                }
                None
            }
        };

        if let Some(key) = &key {
            self.test_seal(key).await?;
            self.test_rotation(key).await?;
            self.try_cbc(key).await?;
            self.measure(key).await?;
            self.recommend(key).await?;
        }
        let generated_pairs = self.test_managed_keys().await?;
        self.probe_generation(key.as_ref(), generated_pairs).await
    }

    async fn identify(&mut self) -> Result<(), StepError> {
        (self.progress)("Reading the token's identity and mechanisms");
        let config = copy_settings(&self.token.config);
        let step = self
            .token
            .step(move |conn, _| Ok((conn.token.clone(), identity::describe(conn, &config)?)));
        let (token, device) = step.await?;
        self.report.token_label = token.label;
        self.report.token_serial = token.serial;
        self.report.device = device;

        let search = self
            .token
            .step(|_, session| scratch::find_leftovers(session));
        let (leftovers, is_complete) = match search.await {
            Err(StepError::Unsupported(..)) => (Vec::new(), false),
            outcome => outcome?,
        };
        self.report.leftover_keys = leftovers;
        if !is_complete {
            self.note("not every object was checked for keys that an earlier run left behind");
        }
        Ok(())
    }

    /// Returns a generated key if possible and allowed, and otherwise the configured one.
    async fn select_key(&mut self) -> Result<TestedKey, StepError> {
        let mut generation_error = None;
        if self.may_generate() {
            let prefix = self.scratch.prefix();
            (self.progress)(&format!("Generating temporary keys labeled {prefix}*"));
            let scratch = Some(&mut self.scratch);
            match seal_key::select(&self.token, scratch, &mut self.report.trials).await {
                Err(error @ StepError::Unsupported(..)) => generation_error = Some(error),
                // A token may refuse to generate keys with a code that also means an outage.
                Err(error) if error.diagnosis().is_failed_generation => {
                    let key = self
                        .select_existing_key()
                        .await
                        .map_err(|_| error.clone())?;
                    self.continue_after("generating a key", error)?;
                    return Ok(key);
                }
                outcome => return outcome,
            }
        }

        match (self.select_existing_key().await, generation_error) {
            (Err(StepError::Unsupported(..)), Some(error))
                if !self.has_configured_key().await? =>
            {
                Err(error)
            }
            (outcome, Some(error)) => {
                let reason = error.reason();
                self.note(&format!(
                    "the configured key was tested, because no generated key works: {reason}"
                ));
                outcome
            }
            (outcome, None) => outcome,
        }
    }

    async fn select_existing_key(&mut self) -> Result<TestedKey, StepError> {
        (self.progress)(
            "Looking for the configured key, which is only used to encrypt and decrypt",
        );
        let mut trials = Vec::new();
        let key = seal_key::select(&self.token, None, &mut trials).await;
        if key.is_ok() || self.report.trials.is_empty() {
            self.report.trials = trials;
        }
        key
    }

    /// Whether initialization would find a key with the configured label.
    async fn has_configured_key(&self) -> Result<bool, StepError> {
        let config = Arc::new(HsmConfig {
            mechanism: None,
            generate_key: true,
            ..copy_settings(&self.token.config)
        });
        let spec = SealKeySpec::from_config(&config, FIRST_KEY_VERSION);
        match seal_key::plan(&self.token, config, spec).await {
            Ok(intent) => Ok(intent.origin == KeyOrigin::Adopted),
            Err(StepError::Unsupported(error, _)) => {
                Ok(matches!(error, HsmError::KeyDuplicate { .. }))
            }
            Err(error) => Err(error),
        }
    }

    /// Whether `key` is an RSA key only because the token refused to generate an AES key or its HMAC
    /// key.
    fn replaces_aes_key(key: &TestedKey) -> bool {
        key.follows_refused_generation && key.record.mechanism == Mechanism::RsaOaep
    }

    /// Whether the token refused to generate a key that would give better verdicts than `key`.
    fn may_have_better_key(&self, key: &TestedKey) -> bool {
        let mut offered = self.report.device.mechanisms.iter().flatten();
        let lacks_hmac_key = key.is_generated()
            && key.record.mechanism == Mechanism::RsaOaep
            && key.record.hmac_label.is_none()
            && offered.any(|name| *name == "CKM_SHA256_HMAC");
        lacks_hmac_key || Self::replaces_aes_key(key)
    }

    fn vendor_key_advice(&self) -> String {
        format!(
            "the token does not generate a key that this needs; with the vendor's tool, create a \
             seal key labeled `{}` (AES-256 if the token has AES) and, if the token has HMAC but \
             no AES-GCM, a 256-bit HMAC key labeled `{}`, then run the command again with \
             -existing-key",
            self.token.config.key_label,
            self.token.config.hmac_label(),
        )
    }

    async fn test_seal(&mut self, key: &TestedKey) -> Result<(), StepError> {
        let tests: [(Feature, FeatureTest); 3] = [
            (Feature::Unseal, features::unseal),
            (Feature::Envelope, features::envelope),
            (Feature::Direct, features::direct),
        ];
        for (feature, test) in tests {
            if feature == Feature::Direct && Self::replaces_aes_key(key) {
                let advice = self.vendor_key_advice();
                self.add_verdict(feature, None, &advice);
                continue;
            }
            if feature == Feature::Unseal && !self.test_entropy().await? {
                continue;
            }
            self.announce(feature);
            let key = key.clone();
            let step = self
                .token
                .step(move |conn, session| test(conn, session, &key));
            let outcome = step.await;
            self.judge(feature, outcome)?;
        }
        Ok(())
    }

    /// Returns whether the token supplies the entropy that the configuration requires. If not, no
    /// node can unseal, and that verdict is added.
    async fn test_entropy(&mut self) -> Result<bool, StepError> {
        if !self.token.config.gives_entropy {
            return Ok(true);
        }
        (self.progress)("Testing: Entropy augmentation");
        let discard: SeedSink = Arc::new(|_| ());
        let step = self
            .token
            .step(move |_, session| draw_seed(session, &discard));
        match step.await {
            Err(error @ StepError::Unsupported(..)) => {
                let reason = format!("entropy augmentation fails: {}", error.reason());
                self.add_verdict(Feature::Unseal, Some(false), &reason);
                Ok(false)
            }
            outcome => outcome.map(|()| true),
        }
    }

    async fn test_rotation(&mut self, key: &TestedKey) -> Result<(), StepError> {
        if let Err(error) = provision::require_rotatable_key(&key.record) {
            if self.may_have_better_key(key) {
                let advice = self.vendor_key_advice();
                self.add_verdict(Feature::Rotation, None, &advice);
                return Ok(());
            }
            return self.judge(Feature::Rotation, Err(error.into()));
        }
        if !key.is_generated() {
            let reason = "it needs a second key: create one with the vendor's tool, and change \
                          key_label to rotate";
            self.add_verdict(Feature::Rotation, None, reason);
            return Ok(());
        }

        self.announce(Feature::Rotation);
        let outcome = async {
            let next = seal_key::generate_successor(&self.token, &mut self.scratch, key).await?;
            let old = key.clone();
            let step = self.token.step(move |conn, session| {
                old.resolve(conn)?;
                features::unseal(conn, session, &next)
            });
            step.await?;
            Ok("a second key is generated and works, and the first still decrypts".to_owned())
        };
        let outcome = outcome.await;
        self.judge(Feature::Rotation, outcome)
    }

    /// Reports whether the alternative to AES-GCM works too. RSA is not tried without need, because
    /// some tokens take minutes to generate its key.
    async fn try_cbc(&mut self, key: &TestedKey) -> Result<(), StepError> {
        let cbc = Mechanism::AesCbcPadHmac;
        let trials = &mut self.report.trials;
        if !key.is_generated() || trials.iter().any(|trial| trial.mechanism == cbc) {
            return Ok(());
        }
        // No verdict depends on this, so it does not wait long for an error to pass.
        let config = HsmConfig {
            call_deadline: self.token.config.call_deadline / 5,
            ..copy_settings(&self.token.config)
        };
        let scratch = Some(&mut self.scratch);
        match seal_key::try_mechanism(&self.token, &config, scratch, cbc, trials).await {
            Err(error) if error.ends_run() => Err(error),
            Err(error @ StepError::Inconclusive(..)) => {
                self.note(&format!(
                    "{} was not tested: {}",
                    cbc.name(),
                    error.reason()
                ));
                Ok(())
            }
            Ok(_) | Err(_) => Ok(()),
        }
    }

    async fn measure(&mut self, key: &TestedKey) -> Result<(), StepError> {
        let tested = key.clone();
        let step = self.token.step(move |conn, session| {
            Ok((
                tested.describe(conn, session)?,
                attributes::requires_login(conn),
            ))
        });
        let (keys, requires_login) = step.await?;
        self.report.keys = keys;
        if !requires_login {
            self.note(
                "the token requires no login, so the PIN does not protect its keys; restrict access \
                 to the token and to the library's credentials",
            );
        }

        if key.record.mechanism != Mechanism::RsaOaep {
            (self.progress)("Measuring size limits and error codes");
            let (key, device) = (key.clone(), self.report.device.clone());
            let step = self.token.step(move |conn, _| {
                limits::measure(conn, &key.resolve(conn)?.handles, device.clone())
            });
            match step.await {
                Ok(device) => self.report.device = device,
                Err(error) => self.continue_after("measuring size limits", error)?,
            }
        }

        (self.progress)("Measuring throughput");
        let measured = throughput::measure(
            &self.token,
            key,
            self.options.sample_duration,
            &mut self.report.device.max_sessions,
            &mut self.report.throughput,
        );
        match measured.await {
            Ok(()) => Ok(()),
            Err(error) => self.continue_after("measuring throughput", error),
        }
    }

    async fn recommend(&mut self, key: &TestedKey) -> Result<(), StepError> {
        let unseal = self.report.verdict(Feature::Unseal);
        if unseal.is_none_or(|verdict| verdict.supported != Some(true)) {
            return Ok(());
        }
        let config = &self.token.config;
        let stanza = Stanza::recommend(config, self.options, key, &self.report);
        let caveats = self.stanza_caveats(key);
        self.report.stanza = Some(format!("{caveats}{}", stanza.text()));
        self.report.anonymous_stanza = Some(format!("{caveats}{}", stanza.anonymous_text()));

        let warnings = key.warnings.iter();
        let warnings = warnings.map(|warning| format!("initialization warns that {warning}"));
        self.report.notes.extend(warnings);

        let record = &key.record;
        let has_other_mechanism = config.mechanism.is_some_and(|set| set != record.mechanism);
        let has_other_hash = record
            .oaep_hash
            .is_some_and(|hash| hash != config.rsa_oaep_hash);
        if has_other_mechanism {
            self.note(
                "no tested key works with the configured mechanism; the verdicts are for that of \
                 the recommended stanza",
            );
        }
        if has_other_hash {
            self.note("the RSA key works only with the rsa_oaep_hash of the recommended stanza");
        }
        if key.is_generated() && self.has_configured_key().await? {
            self.note(
                "a key with the configured key_label exists, and was not tested; run the command \
                 with -existing-key for the verdicts and the stanza of that key",
            );
        }
        Ok(())
    }

    /// Returns the comment lines that precede the stanza of a weak key. They name no label.
    fn stanza_caveats(&self, key: &TestedKey) -> String {
        let weaknesses = self.report.keys.iter().flat_map(|key| &key.weaknesses);
        let mut lines: Vec<String> = weaknesses
            .map(|weakness| format!("# Warning: a key of this stanza is weak: {weakness}\n"))
            .collect();
        if self.may_have_better_key(key) {
            let line = "# Warning: with the generated key, what is \"not tested\" of direct seal wrap \
                        and rotation does not work.\n# Prefer keys from the vendor's tool.\n";
            lines.push(line.to_owned());
        }
        lines.concat()
    }

    /// Returns the kinds of key pair that the token generated.
    async fn test_managed_keys(&mut self) -> Result<Vec<&'static str>, StepError> {
        let mut generated_pairs = Vec::new();
        for (feature, key_type, mechanisms) in MANAGED_KEYS {
            let mut offered = self.report.device.mechanisms.iter().flatten();
            let is_offered = offered.any(|name| mechanisms.contains(name));
            let not_offered = format!("the token does not offer {}", mechanisms.join(" or "));
            if !self.may_generate() {
                if is_offered {
                    self.add_verdict(feature, None, NO_GENERATION);
                } else {
                    self.add_verdict(feature, Some(false), &not_offered);
                }
                continue;
            }

            self.announce(feature);
            let test = managed::test(&self.token, &mut self.scratch, key_type).await;
            generated_pairs.extend(match key_type {
                HsmKeyType::Rsa(_) if test.was_generated => Some("rsa"),
                HsmKeyType::Ec(_) if test.was_generated => Some("ec"),
                HsmKeyType::Rsa(_) | HsmKeyType::Ec(_) | HsmKeyType::Aes => None,
            });
            match test.outcome {
                Err(StepError::Unsupported(..)) if !is_offered => {
                    self.add_verdict(feature, Some(false), &not_offered);
                }
                Err(error @ StepError::Unsupported(..)) if !test.was_generated => {
                    let reason = format!(
                        "the token does not generate the key ({}); one from the vendor's tool may \
                         work",
                        error.reason()
                    );
                    self.add_verdict(feature, None, &reason);
                }
                Err(error) if error.diagnosis().is_failed_generation => {
                    self.add_verdict(feature, None, &error.reason());
                    self.continue_after(feature.title(), error)?;
                }
                outcome => self.judge(feature, outcome)?,
            }
        }
        Ok(generated_pairs)
    }

    async fn probe_generation(
        &mut self,
        key: Option<&TestedKey>,
        generated_pairs: Vec<&'static str>,
    ) -> Result<(), StepError> {
        // After a failure, a kind of key that is not listed could be taken for an unsupported one.
        if !self.may_generate() || !self.report.failures.is_empty() {
            return Ok(());
        }
        (self.progress)("Testing key generation");
        let names = [self.scratch.reserve()?, self.scratch.reserve()?];
        let mechanism = key.map(|key| key.record.mechanism);
        let mechanism = mechanism.filter(|mechanism| *mechanism != Mechanism::RsaOaep);
        let step = self
            .token
            .step(move |conn, _| generation::probe(conn, &names, mechanism));
        let probed = step.await?;

        let secret_keys = [
            ("aes", probed.generates_aes),
            ("hmac", probed.generates_hmac),
        ];
        let secret_keys = secret_keys.into_iter().filter(|(_, generates)| *generates);
        let kinds = secret_keys.map(|(kind, _)| kind).chain(generated_pairs);
        self.report.device.generates = Some(kinds.collect());
        let delay_ms = probed.new_key_delay.map(|delay| delay.as_millis());
        self.report.device.new_key_delay_ms = delay_ms.and_then(|ms| u64::try_from(ms).ok());
        Ok(())
    }

    /// Adds the verdict that `outcome` shows. Returns an error that shows none, which ends the run.
    fn judge(
        &mut self,
        feature: Feature,
        outcome: Result<String, StepError>,
    ) -> Result<(), StepError> {
        match outcome {
            Ok(shown) => self.add_verdict(feature, Some(true), &shown),
            Err(error @ StepError::Unsupported(..)) => {
                self.add_verdict(feature, Some(false), &error.reason());
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Records the failure of a step that later ones do not need. Returns it if it ends the run.
    fn continue_after(&mut self, step: &str, error: StepError) -> Result<(), StepError> {
        if error.ends_run() {
            return Err(error);
        }
        self.report
            .failures
            .push(format!("{step}: {}", error.reason()));
        Ok(())
    }

    fn add_verdict(&mut self, feature: Feature, supported: Option<bool>, reason: &str) {
        self.report.verdicts.push(Verdict {
            feature,
            supported,
            reason: reason.to_owned(),
        });
    }

    fn announce(&mut self, feature: Feature) {
        (self.progress)(&format!("Testing: {}", feature.title()));
    }

    fn note(&mut self, note: &str) {
        self.report.notes.push(note.to_owned());
    }
}
