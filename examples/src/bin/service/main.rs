//! A web shop whose replicas share responses, sessions, a rate limit and a lock, without a cache server.
//!
//! `cargo run --features settings,tower,sessions --example service` starts one private replica. For three, give
//! each the same `RUMOUR_KEY_FILE`, and all their addresses in `RUMOUR_SEEDS`. On one machine they also
//! need their own `RUMOUR_NAME`, `RUMOUR_LISTEN` and `SHOP_LISTEN`.

mod shop;

use std::net::SocketAddr;
use std::num::NonZeroUsize;

use anyhow::Result;
use rumour::Node;
use rumour::admin::AdminRoutes;
use rumour::rate_limit::Quota;
use rumour::settings::Settings;
use tokio::net::TcpListener;

/// With this many members, a new cluster knows that no earlier lock can still be held, and grants locks at once.
const REPLICAS: NonZeroUsize = NonZeroUsize::new(3).unwrap();

#[tokio::main]
async fn main() -> Result<()> {
    let node = match std::env::var_os("RUMOUR_KEY_FILE") {
        Some(_) => Settings::from_env()?.configure(|node| node.max_nodes(REPLICAS)).start().await?,
        None => Node::local().await?,
    };
    let app =
        shop::router(&node.cache(), Quota::per_second(5_000)).merge(AdminRoutes::monitoring(node.engine()));
    let listener =
        TcpListener::bind(std::env::var("SHOP_LISTEN").as_deref().unwrap_or("127.0.0.1:8080")).await?;
    let shutdown = rumour::shutdown_signal()?;
    println!("serving http://{} with the peer address {}", listener.local_addr()?, node.addr());
    axum::serve(listener, app.into_make_service_with_connect_info::<SocketAddr>())
        .with_graceful_shutdown(shutdown)
        .await?;
    Ok(node.leave().await?)
}
