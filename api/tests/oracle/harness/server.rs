//! One interface to both servers: Strongroom in this process, and Vault over HTTP.

use std::{net::Ipv4Addr, sync::Arc};

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use serde_json::Value;
use strongroom_api::{ApiConnection, Service};

use super::vault::Vault;
use crate::support::{Cluster, TestNode};

/// A new, unsealed server. Strongroom's clock stands still; Vault's does not.
pub(crate) struct Server {
    backend: Backend,
    root_token: String,
}

enum Backend {
    Strongroom {
        service: Service,
        _nodes: Vec<Arc<TestNode>>,
    },
    Vault(Box<Vault>),
}

/// A request below `/v1/`.
pub(crate) struct Request {
    head: http::request::Builder,
    body: Bytes,
    source: Ipv4Addr,
}

/// A whole response.
#[derive(Debug)]
pub(crate) struct Response {
    pub(crate) status: u16,
    /// `null` if there is none, or if it is not JSON.
    pub(crate) body: Value,
}

impl Server {
    pub(crate) async fn strongroom() -> Self {
        let (cluster, nodes, root_token) = Cluster::start(1).await;
        let backend = Backend::Strongroom {
            service: Service::client_api(nodes[0].port(), cluster.settings()),
            _nodes: nodes,
        };
        Self {
            backend,
            root_token,
        }
    }

    pub(crate) async fn vault() -> Self {
        let root_token = format!("root-{:x}", getrandom::u64().unwrap());
        let backend = Backend::Vault(Box::new(Vault::start(&root_token).await));
        Self {
            backend,
            root_token,
        }
    }

    pub(crate) fn root_token(&self) -> &str {
        &self.root_token
    }

    pub(crate) async fn send(&self, request: Request) -> Response {
        let source = request.source;
        let request = request.head.body(Full::new(request.body)).unwrap();
        let (status, body) = match &self.backend {
            Backend::Strongroom { service, .. } => {
                let connection = ApiConnection::new(source.into(), None);
                let response = service.handle(request, &connection).await;
                let (head, body) = response.into_parts();
                (head.status, body.collect().await.unwrap().to_bytes())
            }
            Backend::Vault(vault) => Box::pin(vault.send(request, source)).await,
        };
        Response {
            status: status.as_u16(),
            body: serde_json::from_slice(&body).unwrap_or_default(),
        }
    }

    /// Sends a request with the root token, which must succeed. Returns the response's body.
    pub(crate) async fn as_root(&self, method: &str, path: &str, body: &Value) -> Value {
        let request = Request::new(method, path, &self.root_token).json(body);
        let response = self.send(request).await;
        assert!(
            response.is_success(),
            "{method} {path} {body}: {response:?}"
        );
        response.body
    }
}

impl Request {
    /// `path` may end with a query.
    pub(crate) fn new(method: &str, path: &str, token: &str) -> Self {
        let head = http::Request::builder()
            .method(method)
            .uri(format!("/v1/{path}"))
            .header("host", "localhost")
            .header("x-vault-token", token);
        Self {
            head,
            body: Bytes::new(),
            source: Ipv4Addr::LOCALHOST,
        }
    }

    /// Sets the body; `null` stands for none.
    pub(crate) fn json(mut self, body: &Value) -> Self {
        if !body.is_null() {
            self.body = body.to_string().into();
        }
        self
    }

    pub(crate) fn header(mut self, name: &str, value: &str) -> Self {
        self.head = self.head.header(name, value);
        self
    }

    /// Sends it from another loopback address than 127.0.0.1.
    pub(crate) fn source(mut self, address: Ipv4Addr) -> Self {
        assert!(address.is_loopback());
        self.source = address;
        self
    }
}

impl Response {
    pub(crate) fn is_success(&self) -> bool {
        (200..300).contains(&self.status)
    }
}
