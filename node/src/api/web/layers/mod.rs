//! [`tower`](https://docs.rs/tower) layers for HTTP services such as `axum`'s. Requires the feature `tower`.
//!
//! Put the rate limit outside the response cache, so that it also counts the hits:
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let node = rumour::Node::local().await?;
//! use axum::routing::get;
//! use rumour::layers::{RateLimitLayer, ResponseCacheLayer};
//! use rumour::rate_limit::Quota;
//!
//! let cache = node.cache();
//! let app: axum::Router = axum::Router::new()
//!     .route("/news", get(async || ([("cache-control", "max-age=60"), ("cache-tag", "news")], "all is well")))
//!     .layer(ResponseCacheLayer::new(&cache))
//!     .layer(RateLimitLayer::per_address(cache.rate_limiter("web", Quota::per_second(100))));
//! cache.invalidate_tag("news").await?;
//! # Ok(())
//! # }
//! ```

mod proxies;
mod rate_limit;
mod response_cache;

pub use proxies::{InvalidNetwork, TrustedProxies};
pub use rate_limit::{RateLimit, RateLimitLayer};
pub use response_cache::{ResponseCache, ResponseCacheLayer};
