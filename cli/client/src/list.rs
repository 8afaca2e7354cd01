//! Lists of keys.

use super::kv::Consistency;
use reqwest::Method;

use super::{ApiRequest, Client, ClientError, append_query_parameter};
use crate::api::key::{PATH, to_key64};
use crate::api::list::ListAnswer;

/// Which keys to list.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Listing {
    /// What the keys begin with.
    pub prefix: Vec<u8>,
    /// Whether the keys' values are wanted.
    pub values: bool,
    /// Most keys of a page; `None`: as many as there may be.
    pub limit: Option<u32>,
}

impl Client {
    /// Returns the first page of a listing, or the one after this cursor. Any node merges it from
    /// all leaders.
    pub async fn list(&self, listing: &Listing, cursor: Option<&str>) -> Result<ListAnswer, ClientError> {
        self.list_as(listing, cursor, Consistency::Linearizable).await
    }

    /// Does the same with a consistency level. A node refuses bounds on a listing's staleness.
    pub async fn list_as(
        &self,
        listing: &Listing,
        cursor: Option<&str>,
        consistency: Consistency,
    ) -> Result<ListAnswer, ClientError> {
        self.list_page(listing, cursor.map(|cursor| ("cursor", cursor)).as_slice(), consistency).await
    }

    /// Does what [`Client::list`] does, and leaves out ephemeral keys. The node must run 0.7 or later.
    pub async fn list_lasting(&self, listing: &Listing, cursor: Option<&str>) -> Result<ListAnswer, ClientError> {
        let parameters = cursor.map(|cursor| ("cursor", cursor)).into_iter().chain([("skip_ephemeral", "true")]);
        self.list_page(listing, &Vec::from_iter(parameters), Consistency::Linearizable).await
    }

    /// Returns the first page of the keys that are greater than `key`. A reader of sequential keys that passes the last
    /// one that it has seen misses none.
    pub async fn list_after(&self, listing: &Listing, key: &[u8]) -> Result<ListAnswer, ClientError> {
        self.list_page(listing, &[("start64", &to_key64(&[key, b"\0"].concat()))], Consistency::Linearizable).await
    }

    async fn list_page(
        &self,
        listing: &Listing,
        parameters: &[(&str, &str)],
        consistency: Consistency,
    ) -> Result<ListAnswer, ClientError> {
        let mut target = PATH.to_owned();
        append_query_parameter(&mut target, "prefix64", &to_key64(&listing.prefix));
        append_query_parameter(&mut target, "values", if listing.values { "true" } else { "false" });
        if let Some(limit) = listing.limit {
            append_query_parameter(&mut target, "limit", &limit.to_string());
        }
        if consistency != Consistency::Linearizable {
            consistency.append_query_parameters(&mut target);
        }
        for (parameter, value) in parameters {
            append_query_parameter(&mut target, parameter, value);
        }
        self.send(ApiRequest::new(Method::GET, target)).await?.parse_json(false)
    }
}
