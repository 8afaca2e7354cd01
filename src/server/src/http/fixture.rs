//! Runs tests of HTTP on a simulated node.

use http_body_util::BodyExt;
use steadfast_service::Node;

pub(super) use super::in_memory::HttpTestConnection;
use crate::access::tests::run_with_users;
use crate::resp::tests::with_node;

pub(super) fn run_test_on_in_memory_http(shards: u32, test: impl AsyncFnOnce(&HttpTestConnection)) {
    run_with_users(shards, async |node, gate| HttpTestConnection::run(node, gate, test).await);
}

pub(super) fn run_test_without_token(shards: u32, test: impl AsyncFnOnce(&HttpTestConnection, Node)) {
    with_node(shards, async |node| {
        HttpTestConnection::run_without_login(node.clone(), async |it| test(it, node).await).await
    });
}

impl HttpTestConnection {
    pub(super) async fn request_text(&self, user: &str, line: &str, body: &str) -> String {
        let response = self.send_request(Some(user), line, body).await;
        String::from_utf8(response.into_body().collect().await.unwrap().to_bytes().into()).unwrap()
    }
}
