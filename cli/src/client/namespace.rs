//! Calls about namespaces. They are for administrators.

use reqwest::Method;

use super::users::path;
use super::{Call, Client, ClientError};
use crate::api::namespace::{NamespaceRequest, NamespacesView};

impl Client {
    /// Returns all namespaces.
    pub async fn namespaces(&self) -> Result<NamespacesView, ClientError> {
        let call = Call { takes_timeout: false, ..Call::new(Method::GET, path(&["namespaces"])) };
        self.send(call).await?.json(false)
    }

    /// Creates a namespace, or replaces all its settings.
    pub async fn set_namespace(
        &self,
        name: &str,
        settings: &NamespaceRequest,
    ) -> Result<NamespacesView, ClientError> {
        let call = Call::post_json(path(&["namespaces", name]), settings);
        self.send(Call { method: Method::PUT, ..call }).await?.json(true)
    }

    /// Deletes a namespace. Its keys stay.
    pub async fn delete_namespace(&self, name: &str) -> Result<NamespacesView, ClientError> {
        self.send(Call::new(Method::DELETE, path(&["namespaces", name]))).await?.json(true)
    }
}
