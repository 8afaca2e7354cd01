//! Transactions.

use super::kv::Facts;
use super::{ApiRequest, Client, ClientError};
use crate::api::ops::{Op, key_from_text_or_base64};
use crate::api::txn::{PATH, TxnAnswer, TxnRequest};

/// A transaction that was executed.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct Transacted {
    /// The transaction's result.
    pub answer: TxnAnswer,
    /// The response metadata.
    pub facts: Facts,
}

impl Client {
    /// Executes all operations of a list, or none.
    pub async fn txn(&self, request: &TxnRequest) -> Result<Transacted, ClientError> {
        let writes = request.then.iter().chain(&request.otherwise).filter(|op| !matches!(op, Op::Get(_)));
        let call = ApiRequest::post_json(PATH.to_owned(), request).writing(writes.filter_map(Op::key).collect());
        // If the keys are on several shards, any node will do.
        let answer = match first_key(request) {
            Some(key) => self.send_routed(&key, call).await?,
            None => self.send(call).await?,
        };
        Ok(Transacted { answer: answer.parse_json(true)?, facts: Facts::from_headers(&answer.headers) })
    }
}

/// Returns the first key that a transaction names, if it can be read.
fn first_key(request: &TxnRequest) -> Option<Vec<u8>> {
    let conditions = request.conditions.iter().map(|it| (&it.key, &it.key64));
    let mut conditions = conditions.filter_map(|(key, key64)| key_from_text_or_base64(key.as_ref(), key64.as_ref()));
    let operations = || request.then.iter().chain(&request.otherwise);
    conditions.next().or_else(|| operations().find_map(Op::key))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::ops::{GetOp, PutOp};
    use crate::api::txn::TxnCondition;

    #[test]
    fn client_routes_a_transaction_by_the_first_key_it_names() {
        let get = |key: Option<&str>, key64: Option<&str>| {
            Op::Get(GetOp { key: key.map(str::to_owned), key64: key64.map(str::to_owned) })
        };
        let of = |then, otherwise| TxnRequest { conditions: vec![], then, otherwise };
        assert_eq!(first_key(&of(vec![], vec![])), None);
        assert_eq!(first_key(&of(vec![get(None, Some("_w"))], vec![])), Some(vec![0xff]));
        let put = Op::Put(PutOp { key: Some("b".to_owned()), ..PutOp::default() });
        assert_eq!(first_key(&of(vec![], vec![put])), Some(b"b".to_vec()));
        let condition = TxnCondition { key: Some("a".to_owned()), ..TxnCondition::default() };
        let request = TxnRequest { conditions: vec![condition], ..of(vec![get(Some("c"), None)], vec![]) };
        assert_eq!(first_key(&request), Some(b"a".to_vec()));
    }
}
