//! Small requests that would cause much work or memory are limited or rejected, and meanwhile the node serves `/-/healthy` and a small
//! write within a tenth of a second.

mod attention;
mod balancer;
mod blocked_files;
mod federation;
mod reads;
mod neighbours;
mod memory_limit;
mod large_patterns;
mod caches;
mod connections;
mod rule_memory;
mod scrape_connections;
mod series_reserve;
mod stores;
mod unread_answers;
mod writes;
