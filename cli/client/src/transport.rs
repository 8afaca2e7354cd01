//! The seam through which the simulation carries a client's requests.

use std::fmt::Debug;
use std::sync::Arc;

pub use reqwest::{Request, Response};
use tokio::sync::oneshot;

use super::{Client, ClientError};

/// Carries requests in place of the network.
pub trait Transport: Debug + Send + Sync {
    /// Sends a request. If its connection breaks or its timeout passes, the sender of the response is dropped.
    fn send(&self, request: Request) -> oneshot::Receiver<Response>;
}

impl Client {
    /// Returns a client that opens no connection of its own.
    #[doc(hidden)]
    #[must_use]
    pub fn with_transport(self, transport: Arc<dyn Transport>) -> Self {
        Self { transport: Some(transport), ..self }
    }

    pub(super) async fn transmit(
        &self,
        request: reqwest::RequestBuilder,
        endpoint: &str,
        mutates: bool,
    ) -> Result<Response, ClientError> {
        let unsent = |error| ClientError::from_send_error(endpoint, mutates, &error);
        let Some(transport) = &self.transport else { return request.send().await.map_err(unsent) };
        let response = transport.send(request.build().map_err(unsent)?);
        response.await.map_err(|closed| ClientError::NoAnswer {
            endpoint: endpoint.to_owned(),
            why: closed.to_string(),
            mutates,
        })
    }
}
