//! The connection of a run, and what a failed step says about the token.

use std::{
    sync::{Arc, OnceLock, atomic::Ordering},
    time::{Duration, Instant},
};

use cryptoki::session::Session;

use super::options::Options;
use crate::{
    error::{
        HsmError, HsmFault, Pkcs11ErrorClass, SealHealth, classify, describe_pkcs11_error,
        into_hsm_error, misconfigured, unavailable,
    },
    pkcs11::{
        config::HsmConfig,
        keys::{
            conn::HsmConnection,
            diagnosis::{DiagnosedFault, Diagnosis},
            provision::KEYGEN_DEADLINE_FACTOR,
        },
        supervisor::local::InProcessModule,
    },
    secret::SecretString,
};

/// The pause before a step is repeated after an error that may be temporary.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Why a step has no result.
#[derive(Clone, Debug)]
pub(super) enum StepError {
    /// The token responds, and cannot do this.
    Unsupported(HsmError, Diagnosis),
    /// The error may be temporary.
    Inconclusive(HsmError, Diagnosis),
    /// The operator has stopped the run.
    Interrupted,
}

impl StepError {
    pub(super) fn reason(&self) -> String {
        match self {
            Self::Unsupported(HsmError::Misconfigured { why }, _)
            | Self::Inconclusive(HsmError::Unavailable { why }, _) => why.clone(),
            Self::Unsupported(error, _) | Self::Inconclusive(error, _) => error.to_string(),
            Self::Interrupted => "the run was interrupted".to_owned(),
        }
    }

    pub(super) fn into_inconclusive(self) -> Self {
        match self {
            Self::Unsupported(_, diagnosis) => {
                Self::Inconclusive(unavailable(self.reason()), diagnosis)
            }
            Self::Inconclusive(..) | Self::Interrupted => self,
        }
    }

    /// Whether further steps are pointless or unwanted.
    pub(super) fn ends_run(&self) -> bool {
        matches!(
            self,
            Self::Interrupted | Self::Inconclusive(HsmError::Timeout, _)
        )
    }

    pub(super) fn diagnosis(&self) -> Diagnosis {
        match self {
            Self::Unsupported(_, diagnosis) | Self::Inconclusive(_, diagnosis) => *diagnosis,
            Self::Interrupted => Diagnosis::default(),
        }
    }

    fn new(error: HsmError, diagnosis: Diagnosis) -> Self {
        match error {
            HsmError::Misconfigured { .. }
            | HsmError::KeyMissing { .. }
            | HsmError::KeyDuplicate { .. }
            | HsmError::KeyForeign { .. }
            | HsmError::Rejected => Self::Unsupported(error, diagnosis),
            HsmError::Unavailable { .. }
            | HsmError::Timeout
            | HsmError::Overloaded
            | HsmError::PinRefused { .. }
            | HsmError::KeyServer { .. }
            | HsmError::Locked
            | HsmError::KeyUnknown { .. } => Self::Inconclusive(error, diagnosis),
        }
    }
}

impl From<HsmError> for StepError {
    fn from(error: HsmError) -> Self {
        Self::new(error, Diagnosis::default())
    }
}

/// A token that is logged in.
pub(super) struct Token {
    pub(super) module: InProcessModule,
    /// The operator's configuration, without the PIN.
    pub(super) config: HsmConfig,
    pub(super) options: Options,
    /// Each step holds a clone until it has returned or was discarded.
    running_steps: Arc<()>,
}

impl Token {
    /// Logs in. A request to stop waits for this, because the PIN guard counts an abandoned login
    /// as one with an unknown outcome.
    pub(super) async fn connect(
        mut config: HsmConfig,
        options: &Options,
    ) -> Result<Self, HsmError> {
        config.validate()?;
        let pin = std::mem::take(&mut config.pin);
        let module = InProcessModule::connect_once(copy_settings(&config), pin).await?;
        Ok(Self {
            module,
            config,
            options: options.clone(),
            running_steps: Arc::default(),
        })
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.options.stop.load(Ordering::Relaxed)
    }

    /// Whether a step that has timed out may still change the token.
    pub(super) fn has_running_step(&self) -> bool {
        Arc::strong_count(&self.running_steps) > 1
    }

    /// Runs `work` on the worker, and once more after an error that may be temporary.
    pub(super) async fn step<T, F>(&self, work: F) -> Result<T, StepError>
    where
        T: Send + 'static,
        F: Fn(&HsmConnection, &Session) -> Result<T, HsmFault> + Send + Sync + 'static,
    {
        self.diagnosed_step(move |conn, session| Ok(work(conn, session)?))
            .await
    }

    /// Like [`Token::step`], for work that diagnoses its own faults.
    pub(super) async fn diagnosed_step<T, F>(&self, work: F) -> Result<T, StepError>
    where
        T: Send + 'static,
        F: Fn(&HsmConnection, &Session) -> Result<T, DiagnosedFault> + Send + Sync + 'static,
    {
        let work = Arc::new(work);
        let started = Instant::now();
        let outcome = self.attempt(Arc::clone(&work)).await;
        // Such a step has already waited for its error to pass.
        if started.elapsed() > self.config.call_deadline {
            return outcome;
        }
        let Err(first @ StepError::Inconclusive(HsmError::Unavailable { .. }, _)) = outcome else {
            return outcome;
        };

        tokio::time::sleep(RETRY_DELAY).await;
        match self.attempt(work).await {
            // The first attempt may have caused this, by leaving half of a key.
            Err(StepError::Unsupported(..)) => Err(first),
            outcome => outcome,
        }
    }

    async fn attempt<T, F>(&self, work: Arc<F>) -> Result<T, StepError>
    where
        T: Send + 'static,
        F: Fn(&HsmConnection, &Session) -> Result<T, DiagnosedFault> + Send + Sync + 'static,
    {
        if self.is_stopped() {
            return Err(StepError::Interrupted);
        }
        let running = Arc::clone(&self.running_steps);
        // The worker returns only an `HsmError`.
        let diagnosis = Arc::new(OnceLock::new());
        let recorded = Arc::clone(&diagnosis);
        let call = self
            .module
            .call(KEYGEN_DEADLINE_FACTOR, None, move |conn, session| {
                let _running = &running;
                // The worker does not reconnect, and so log in again, for a classified fault.
                work(conn, session).map_err(|diagnosed| {
                    recorded.get_or_init(|| diagnosed.diagnosis);
                    classify_fault(diagnosed.fault).into()
                })
            });
        let outcome = call.await;
        let diagnosis = diagnosis.get().copied().unwrap_or_default();
        outcome.map_err(|error| match self.module.shared().health() {
            SealHealth::Ok => StepError::new(error, diagnosis),
            // The error describes the connection, not the step.
            SealHealth::Connecting
            | SealHealth::Locked
            | SealHealth::Down { .. }
            | SealHealth::PinRefused { .. }
            | SealHealth::Misconfigured { .. }
            | SealHealth::Stuck => StepError::Inconclusive(error, diagnosis),
        })
    }
}

/// Only a code that blames the request shows that the token cannot do something.
fn classify_fault(fault: HsmFault) -> HsmError {
    if let HsmFault::Module(error) = &fault
        && classify(error) == Pkcs11ErrorClass::Data
    {
        return misconfigured(describe_pkcs11_error(error));
    }
    into_hsm_error(fault)
}

/// Copies the settings that apply to a run. The PIN is not among them.
pub(super) fn copy_settings(config: &HsmConfig) -> HsmConfig {
    HsmConfig {
        lib: config.lib.clone(),
        module_parameters: config.module_parameters.clone(),
        token_label: config.token_label.clone(),
        token_filter: config.token_filter.clone(),
        key_label: config.key_label.clone(),
        key_id: config.key_id.clone(),
        hmac_key_label: config.hmac_key_label.clone(),
        hmac_key_id: config.hmac_key_id.clone(),
        pin_guard: config.pin_guard.clone(),
        pin: SecretString::default(),
        client_pin: None,
        gives_entropy: false,
        helper: None,
        ..*config
    }
}
