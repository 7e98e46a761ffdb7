//! What a reader leaves behind in caches is a small part of `memory_limit`.

use tern_jepsen::client::Client;

use super::attention::peak_mib;
use super::memory_limit::{finish, limited_node};
use crate::support::*;

#[tokio::test]
async fn parsed_queries_count_with_the_memory_that_they_take() -> TestResult {
    let cluster = limited_node(&[]).await?;
    let client = Client::new(&cluster.node(1)?.http.address());
    // Each letter is a selector, which takes hundreds of bytes.
    let product = vec![format!("({})", vec!["a"; 100].join("*")); 19].join("*");
    let format = async |number: usize| -> TestResult {
        let headers = [("content-type", "application/x-www-form-urlencoded")];
        expect_status(&client.post("/api/v1/format_query", &headers, format!("query={product}*{number}")).await?, 200);
        Ok(())
    };
    format(0).await?;
    let before = peak_mib(&cluster)?;
    for number in 1..130 {
        format(number).await?;
    }
    let grown = peak_mib(&cluster)? - before;
    assert!(grown < 80, "{grown} MiB");
    finish(cluster)
}
