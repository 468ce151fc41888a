//! Cached requests to the example service, and to the same routes with their cache and rate limit in Redis.

use std::net::SocketAddr;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Result, ensure};
use axum::Router;
use axum::extract::{ConnectInfo, Request, State};
use axum::http::StatusCode;
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use redis_rs::AsyncCommands;
use redis_rs::aio::MultiplexedConnection;
use rumour::Node;
use rumour::rate_limit::Quota;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::shop;
use crate::support::Server;
use crate::support::median;

const PRODUCTS: usize = 50;
const LIMIT: u64 = 100_000_000;

async fn limit_in_redis(
    State(mut redis): State<MultiplexedConnection>,
    ConnectInfo(client): ConnectInfo<SocketAddr>,
    request: Request,
    next: Next,
) -> Result<Response, StatusCode> {
    let key =
        format!("rate:{}:{}", client.ip(), SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs());
    let counted = redis_rs::pipe().incr(&key, 1).expire(&key, 2).ignore().query_async(&mut redis).await;
    let (used,): (u64,) = counted.map_err(|_| StatusCode::SERVICE_UNAVAILABLE)?;
    let remaining = LIMIT.checked_sub(used).ok_or(StatusCode::TOO_MANY_REQUESTS)?;
    let headers = [("ratelimit-limit", LIMIT), ("ratelimit-remaining", remaining), ("ratelimit-reset", 1)];
    Ok((headers, next.run(request).await).into_response())
}

/// Stores only the body, and applies none of the rules of HTTP caching.
async fn cache_in_redis(
    State(mut redis): State<MultiplexedConnection>,
    request: Request,
    next: Next,
) -> Result<Response, StatusCode> {
    const FAILED: StatusCode = StatusCode::SERVICE_UNAVAILABLE;
    let key = format!("http:{}", request.uri());
    let body = match redis.get::<_, Option<Vec<u8>>>(&key).await.map_err(|_| FAILED)? {
        Some(body) => body,
        None => {
            let body = axum::body::to_bytes(next.run(request).await.into_body(), 1 << 20)
                .await
                .map_err(|_| FAILED)?;
            redis.set_ex::<_, _, ()>(&key, &body[..], 300).await.map_err(|_| FAILED)?;
            body.into()
        }
    };
    Ok(([("cache-control", "public, max-age=300")], body).into_response())
}

async fn serve(app: Router) -> Result<SocketAddr> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let addr = listener.local_addr()?;
    tokio::spawn(
        axum::serve(listener, app.into_make_service_with_connect_info::<SocketAddr>()).into_future(),
    );
    Ok(addr)
}

/// Requests pages on one connection, and returns their number.
async fn browse(addr: SocketAddr, until: Instant) -> Result<usize> {
    let (mut stream, mut response, mut count) =
        (TcpStream::connect(addr).await?, Vec::with_capacity(4096), 0);
    while Instant::now() < until {
        let request = format!("GET /products/{} HTTP/1.1\r\nhost: shop\r\n\r\n", count % PRODUCTS);
        stream.write_all(request.as_bytes()).await?;
        response.clear();
        // Both services write a response in one piece.
        stream.read_buf(&mut response).await?;
        ensure!(
            response.starts_with(b"HTTP/1.1 200") && response.ends_with(b"years. "),
            "a response is wrong"
        );
        count += 1;
    }
    Ok(count)
}

async fn rate(addr: SocketAddr, connections: usize, lasts: Duration) -> Result<f64> {
    let until = Instant::now() + lasts;
    let mut count = 0;
    for client in Vec::from_iter((0..connections).map(|_| tokio::spawn(browse(addr, until)))) {
        count += client.await??;
    }
    Ok(count as f64 / lasts.as_secs_f64())
}

pub(super) async fn compare(rounds: usize, lasts: Duration) -> Result<()> {
    let (node, server) = (Node::local().await?, Server::plain_redis());
    let redis = redis_rs::Client::open(format!("redis://{}", server.addr))?
        .get_multiplexed_async_connection()
        .await?;
    let on_redis = Router::new()
        .route("/products/{id}", get(shop::product))
        .layer(from_fn_with_state(redis.clone(), cache_in_redis))
        .layer(from_fn_with_state(redis, limit_in_redis));
    let services =
        [serve(shop::router(&node.cache(), Quota::per_second(LIMIT))).await?, serve(on_redis).await?];
    for addr in services {
        // This fills the cache.
        rate(addr, 1, Duration::from_secs(2)).await?;
    }
    for connections in [1, 32] {
        let mut rates = [Vec::new(), Vec::new()];
        for which in (0..2 * rounds).map(|turn| turn % 2) {
            rates[which].push(rate(services[which], connections, lasts).await?);
        }
        let [rumour, redis] = rates.map(median);
        let ratio = rumour / redis;
        println!(
            "{connections} connections: rumour {rumour:.0} requests/s, Redis {redis:.0}: {ratio:.2} times"
        );
    }
    Ok(())
}
