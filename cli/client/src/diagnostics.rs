//! What `steadfast doctor` asks of each node.

use serde::de::DeserializeOwned;

use super::endpoint::parse_endpoint;
use super::{ApiRequest, Client, ClientError};

impl Client {
    /// Returns the JSON of a route without parameters, from the node at `endpoint` and no other.
    #[doc(hidden)]
    pub async fn get_json_at<T: DeserializeOwned>(&self, endpoint: &str, path: &str) -> Result<T, ClientError> {
        self.fetch_json_from_node(endpoint, ApiRequest::get_node_local(path)).await
    }

    /// Returns the metrics of the node at `endpoint`, as text.
    #[doc(hidden)]
    pub async fn metrics_at(&self, endpoint: &str) -> Result<String, ClientError> {
        let endpoint = parse_endpoint(endpoint, if self.encrypted { "https" } else { "http" })?;
        let call = ApiRequest::get_node_local("/metrics");
        let response = self.send_following_redirects(&endpoint, &call, self.deadline(&call)).await?;
        Ok(String::from_utf8_lossy(&response.body).into_owned())
    }
}
