//! The configuration as `sys/config/state/sanitized` shows it: Vault's names, and no secrets.

use serde_json::{Map, Value, json};

use super::{LogFormat, ServerConfig};

impl ServerConfig {
    /// The settings that are safe to return through the API.
    pub fn sanitized(&self) -> Map<String, Value> {
        let listeners = self.listeners.iter().map(|listener| {
            let config = json!({
                "address": listener.address.to_string(),
                "cluster_address": listener.cluster_address.to_string(),
                "tls_disable": listener.tls.is_none(),
            });
            json!({ "type": "tcp", "config": config })
        });
        let sockets = self.unix_listeners.iter().map(|listener| {
            let config = json!({ "address": listener.socket.path.display().to_string() });
            json!({ "type": "unix", "config": config })
        });

        let kmip_listeners = self.kmip_listeners.iter().map(|listener| {
            let config = json!({
                "address": listener.address.to_string(),
                "mount": listener.mount,
            });
            json!({ "type": "kmip", "config": config })
        });
        let listeners = listeners.chain(sockets).chain(kmip_listeners);

        let log_format = match self.log_format {
            LogFormat::Standard => "standard",
            LogFormat::Json => "json",
        };
        let storage = json!({
            "type": "raft",
            "path": self.storage.path.display().to_string(),
            "node_id": self.storage.node_id,
        });

        let seals = self.seals();
        let enabled_seals = seals.iter_named().filter(|named| !named.disabled);
        let hsm_generate_key = enabled_seals
            .filter_map(|named| Some(named.seal.hsm()?.generate_key))
            .reduce(|left, right| left && right);

        Map::from_iter([
            ("api_addr".to_owned(), self.api_addr.clone().into()),
            ("cluster_addr".to_owned(), self.cluster_addr.clone().into()),
            (
                "default_lease_ttl".to_owned(),
                self.lease_limits.default.into(),
            ),
            (
                "disable_cache".to_owned(),
                (self.cache_size == Some(0)).into(),
            ),
            (
                "disable_performance_standby".to_owned(),
                self.requests.disable_standby_reads.into(),
            ),
            ("disable_mlock".to_owned(), self.disable_mlock.into()),
            ("hsm_generate_key".to_owned(), hsm_generate_key.into()),
            ("ui".to_owned(), self.ui.into()),
            ("listeners".to_owned(), listeners.collect()),
            ("log_format".to_owned(), log_format.into()),
            ("log_level".to_owned(), self.log_level.as_str().into()),
            ("max_lease_ttl".to_owned(), self.lease_limits.longest.into()),
            ("storage".to_owned(), storage),
        ])
    }
}
