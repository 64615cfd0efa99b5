//! tokens

use crate::{Error, job::*};

pub(crate) fn convert(context: &Context<'_>, namespaces: &[SourceNamespace]) -> Result<(), Error> {
    unimplemented!()
}
