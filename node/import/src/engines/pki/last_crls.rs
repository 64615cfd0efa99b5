//! Keeps the last signed CRLs of the issuers that cannot sign another, such as a retired CA.

use std::collections::BTreeMap;

use strongroom_kit::Feature;
use strongroom_pki::import;

use crate::{ImportError, error::ConversionError, job::MountJob, source::json_record::JsonRecord};

/// The largest CRL that fits in an imported record, with room for its path and encryption.
const MAX_CRL_BYTES: usize = (4 << 20) - (8 << 10);

pub(super) fn convert(job: &MountJob<'_, '_>) -> Result<(), ImportError> {
    let retired = job.convert_record("crls/config", |json| {
        let crl_ids: BTreeMap<String, String> =
            JsonRecord::parse(json)?.take("issuer_id_crl_map")?;
        let mut issuer_by_crl = BTreeMap::new();
        for (issuer_id, crl_id) in crl_ids {
            if job.run_in_engine(async |cx| import::lacks_crl_signer(cx, &issuer_id).await)? {
                issuer_by_crl.insert(crl_id, issuer_id);
            }
        }
        Ok(issuer_by_crl)
    })?;

    for (crl_id, issuer_id) in retired.unwrap_or_default() {
        let loss = "this issuer loses its last CRL, and serves none until it has its key and the \
                    usage crl-signing";
        if !job.check_feature(Feature::SourceRules, &format!("issuer/{issuer_id}"), loss) {
            continue;
        }
        for path in [format!("crls/{crl_id}"), format!("crls/{crl_id}-delta")] {
            job.convert_record(&path, |der| {
                if der.len() > MAX_CRL_BYTES {
                    return Err(ConversionError::Skipped(format!(
                        "the last CRL of issuer {issuer_id} exceeds 4 MiB; the issuer serves none \
                         until it has its key and the usage crl-signing"
                    )));
                }
                job.run_in_engine_without_readback(async |cx| {
                    import::last_crl(cx, &issuer_id, der).await
                })
            })?;
        }
    }
    Ok(())
}
