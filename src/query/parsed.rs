//! A cache of parsed queries. Dashboards repeat the same queries, and compiling regular expressions often takes longer than evaluation. The
//! cached tree keeps them compiled, both for PromQL and for the storage index.

use std::collections::HashMap;
use std::sync::Arc;

use model::heap;
use model::matcher::Matcher;
use promql::ast::Expr;

use crate::system::memory_limiter;
use crate::system::mutex::Mutex;

/// The cache is cleared when it exceeds this size, or this fraction of `memory_limit`.
const BYTES_MAX: usize = 32 << 20;
const MEMORY_DIVISOR: usize = 32;
/// A usual tree's memory per byte of query text. One that is measured to take more counts with that.
const BYTES_A_LETTER: usize = 64;

/// The cache; one per node, so all queries are parsed with the same options.
#[derive(Default)]
pub struct ParsedQueries {
    known: Mutex<Known>,
}

#[derive(Default)]
struct Known {
    trees: HashMap<String, Arc<Expr>>,
    bytes: usize,
}

impl ParsedQueries {
    pub fn has(&self, text: &str) -> bool {
        self.known.lock().trees.contains_key(text)
    }

    /// Empties the cache if it has more than it may have now.
    pub fn shrink(&self) {
        let _evicted;
        let mut known = self.known.lock();
        if known.bytes > heap::reduced_if_scarce(memory_limiter::capped(BYTES_MAX, MEMORY_DIVISOR)) {
            _evicted = std::mem::take(&mut *known);
        }
    }

    /// Returns the cached tree, or calls `parse` and caches the result. Errors are not cached.
    pub fn get<E>(&self, text: &str, parse: impl FnOnce() -> Result<Expr, E>) -> Result<Arc<Expr>, E> {
        if let Some(tree) = self.known.lock().trees.get(text) {
            return Ok(Arc::clone(tree));
        }
        let (tree, measured) = heap::measured(parse);
        let tree = Arc::new(tree?);
        // A cached query may run on an async worker, so nothing is left to compute at first use.
        tree.selectors().iter().for_each(|selector| Matcher::analyze(&selector.matchers));
        let (bytes, bytes_max) = (bytes_of(text, &tree, measured), memory_limiter::capped(BYTES_MAX, MEMORY_DIVISOR));
        if bytes <= bytes_max {
            // Freed after unlocking, because HTTP threads wait for the lock.
            let _evicted;
            let mut known = self.known.lock();
            if known.bytes + bytes > heap::reduced_if_scarce(bytes_max) {
                _evicted = std::mem::take(&mut *known);
            }
            if known.trees.insert(text.to_owned(), Arc::clone(&tree)).is_none() {
                known.bytes += bytes;
            }
        }
        Ok(tree)
    }
}

/// `measured` is what parsing has left allocated. The patterns add what their searches will keep.
fn bytes_of(text: &str, tree: &Expr, measured: usize) -> usize {
    let selectors = tree.selectors();
    let matchers = selectors.iter().flat_map(|selector| &selector.matchers);
    let patterns = matchers.clone().filter_map(|matcher| matcher.regex()).map(|regex| regex.memory_bytes() + regex.slow_search_bytes());
    let beside_patterns = measured.saturating_sub(patterns.sum()).max(text.len() * BYTES_A_LETTER);
    beside_patterns + matchers.map(|matcher| matcher.kept_bytes()).sum::<usize>()
}

#[cfg(test)]
mod tests {
    use super::*;
    use promql::{ParserOptions, parse};

    fn read(queries: &ParsedQueries, text: &str) -> Arc<Expr> {
        queries.get(text, || parse(text, ParserOptions::default())).expect(text)
    }

    #[test]
    fn a_text_is_read_once() {
        let queries = ParsedQueries::default();
        let first = read(&queries, r#"up{job=~"a.*"}"#);
        assert!(Arc::ptr_eq(&first, &read(&queries, r#"up{job=~"a.*"}"#)));
        assert!(!Arc::ptr_eq(&first, &read(&queries, r#"up{job=~"b.*"}"#)));
        assert!(queries.get("up{", || parse("up{", ParserOptions::default())).is_err());
        assert_eq!(queries.known.lock().trees.len(), 2);
    }

    #[test]
    fn memory_is_bounded() {
        let queries = ParsedQueries::default();
        for number in 0..3000 {
            read(&queries, &format!(r#"up{{job=~"(a|b|{number}){{300}}x.*"}}"#));
            let known = queries.known.lock();
            let sum: usize = known.trees.iter().map(|(text, tree)| bytes_of(text, tree, 0)).sum();
            assert!(known.bytes <= BYTES_MAX && known.bytes == sum && !known.trees.is_empty());
            if known.trees.len() <= number {
                return;
            }
        }
        panic!("some had to go");
    }
}
