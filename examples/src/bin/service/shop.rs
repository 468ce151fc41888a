//! The routes of the shop.

use std::time::Duration;

use anyhow::{Result, ensure};
use axum::Router;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::IntoResponse;
use axum::routing::{get, post};
use rumour::layers::{RateLimitLayer, ResponseCacheLayer};
use rumour::rate_limit::Quota;
use rumour::sessions::CacheStore;
use rumour::{Cache, Consistency};
use tower_sessions::{Session, SessionManagerLayer};

type Reply = Result<String, (StatusCode, String)>;

pub(crate) fn router(cache: &Cache, quota: Quota) -> Router {
    // Product pages are the same for everyone, whatever cookies a browser sends.
    let pages = Router::new()
        .route("/products/{id}", get(product))
        .layer(ResponseCacheLayer::new(cache).ignore_cookies());
    // Keep the default, which is HTTPS only, in production.
    let sessions = SessionManagerLayer::new(CacheStore::new(cache)).with_secure(false);
    Router::new()
        .route("/cart", post(add_to_cart).layer(sessions))
        .route("/orders", post(order))
        .route("/sale", post(start_sale))
        .merge(pages)
        .layer(RateLimitLayer::per_address(cache.rate_limiter("shop", quota)))
        .with_state(cache.clone())
}

pub(crate) async fn product(Path(id): Path<u32>) -> impl IntoResponse {
    // This stands for a slow query.
    tokio::time::sleep(Duration::from_millis(20)).await;
    let page = format!("Product {id}\n{}", "It is well made and lasts for years. ".repeat(25));
    ([("cache-control", "public, max-age=300"), ("cache-tag", "prices")], page)
}

/// Purges all product pages, on every replica.
async fn start_sale(State(cache): State<Cache>) -> Reply {
    cache.invalidate_tag("prices").await.map_err(unavailable)?;
    Ok("the sale has begun".to_owned())
}

/// Returns the number of items in the user's cart.
async fn add_to_cart(session: Session) -> Reply {
    let items = session.get::<u64>("items").await.map_err(unavailable)?.unwrap_or(0) + 1;
    session.insert("items", items).await.map_err(unavailable)?;
    Ok(items.to_string())
}

/// Returns the number of the new order.
async fn order(State(cache): State<Cache>) -> Reply {
    next_order_number(&cache).await.map(|number| number.to_string()).map_err(unavailable)
}

async fn next_order_number(cache: &Cache) -> Result<u64> {
    // If this replica dies, the others wait for the lease to end.
    let guard = cache.lock("orders").lease(Duration::from_secs(3)).await?;
    // A real shop keeps the number in its database, and passes `guard.fence()` to it; see the example `fencing`.
    let numbers = cache.typed::<u64>("number:").with(Consistency::Quorum);
    let number = numbers.get("orders").await?.unwrap_or(0) + 1;
    numbers.set("orders", &number)?.await?;
    ensure!(guard.is_held(), "the lock was lost");
    Ok(number)
}

fn unavailable(error: impl std::fmt::Display) -> (StatusCode, String) {
    (StatusCode::SERVICE_UNAVAILABLE, error.to_string())
}
