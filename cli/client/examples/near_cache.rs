//! A near cache. `docs/use/caching.md` shows the same code, and a test compares the two.

#![expect(clippy::print_stdout, reason = "an example shows what it did")]

use std::convert::Infallible;
use std::time::Duration;

use steadfast_client::Client;
use steadfast_client::cache::Caching;
use steadfast_client::kv::Condition;
use steadfast_client::near::NearCacheOptions;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let client = Client::new(&["127.0.0.1:7301, 127.0.0.1:7302".into()], None)?.routed();
    let near = client.near_cache(NearCacheOptions::new(Duration::from_millis(500)));
    near.put(b"price/7", "9.90".into(), None, &Condition::Always).await?;
    let render = || async { Ok::<_, Infallible>("<h1>7</h1>".into()) };
    for _ in 0..10_000 {
        assert_eq!(near.get(b"price/7").await?, Some("9.90".into()));
        near.get_or_compute(b"page/7", &Caching::fresh_for(Duration::from_secs(60)), render).await?;
    }
    println!("{:?}", near.stats());
    Ok(())
}
