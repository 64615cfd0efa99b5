//! The AppRole credentials that the requests of a self-initialization have supplied. Only those can
//! be known outside: a generated one is in a response that nobody sees.

use parking_lot::Mutex;
use strongroom_kit::{RequestFields, Secret};

#[derive(Default)]
pub(crate) struct SuppliedCredentials(Mutex<Vec<Secret>>);

impl SuppliedCredentials {
    pub(crate) fn note(&self, fields: &RequestFields) {
        let names = ["role_id", "secret_id"].into_iter();
        let values = names.filter_map(|name| fields.get(name)?.as_str());
        self.0
            .lock()
            .extend(values.map(|value| Secret::from(value.to_owned())));
    }

    pub(crate) fn to_vec(&self) -> Vec<Secret> {
        self.0.lock().clone()
    }
}
