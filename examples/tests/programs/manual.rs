//! Runs the Rust examples of the manual, which `build.rs` extracts, and checks what the pages say of them.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};

use rumour::Node;

/// Includes an example's file in a new module, with a test that runs `$check` against a local node.
macro_rules! example {
    ($module:ident, $file:literal, |$node:ident| $check:block) => {
        mod $module {
            include!(concat!(env!("OUT_DIR"), "/manual/", $file));

            #[tokio::test]
            async fn works_as_described() -> anyhow::Result<()> {
                let $node = super::Node::local().await?;
                $check
                Ok(())
            }
        }
    };
}

/// Sends a request, and returns all that the server sends until it closes the connection.
async fn exchange(server: SocketAddr, request: &'static str) -> anyhow::Result<String> {
    let (sender, receiver) = tokio::sync::oneshot::channel();
    // The server runs on the test's only thread, so the blocking client needs another.
    std::thread::spawn(move || sender.send(exchange_blocking(server, request)));
    Ok(receiver.await??)
}

fn exchange_blocking(server: SocketAddr, request: &str) -> std::io::Result<String> {
    let mut client = TcpStream::connect(server)?;
    client.write_all(request.as_bytes())?;
    let mut response = String::new();
    client.read_to_string(&mut response)?;
    Ok(response)
}

#[test]
fn every_example_has_a_test() {
    let tests = include_str!("manual.rs");
    for file in include_str!(concat!(env!("OUT_DIR"), "/manual/examples.txt")).lines() {
        assert!(tests.contains(&format!("{file}\"")), "add a test that includes {file}");
    }
}

mod local_node {
    include!(concat!(env!("OUT_DIR"), "/manual/embedding-main.rs"));

    #[test]
    fn works_as_described() {
        main().unwrap();
    }
}

example!(load, "caching-load_user.rs", |node| {
    assert_eq!(load_user(&node.cache()).await?, Some("user 42".into()));
    assert_eq!(node.cache().get("user:42").await?, Some("user 42".into()));
});

example!(batch, "caching-load_users.rs", |node| {
    let expected = [1, 2, 3].map(|id| Some(format!("user {id}")));
    assert_eq!(load_users(&node.cache()).await?, expected);
});

example!(refresh, "caching-refresh_user.rs", |node| {
    let cache = node.cache();
    configure(&cache)?;
    assert_eq!(refresh_user(&cache, 7).await?, Some("user 7".into()));

    // The example's loader is too quick to show the stale value that its settings allow.
    let endless_load = std::future::pending::<std::io::Result<Loaded>>;
    cache.set("user:8", "stale").ttl(Duration::from_millis(1)).await?;
    tokio::time::sleep(Duration::from_millis(10)).await;
    assert_eq!(cache.get("user:8").await?, None);
    assert_eq!(cache.get_or_refresh("user:8", endless_load).await?, Some("stale".into()));
});

example!(tags, "caching-invalidate_pages.rs", |node| {
    let cache = node.cache();
    // Each of the first three keys matches only one of the example's invalidations.
    cache.set("profile", "old").tags(["user:42"]).await?;
    for key in ["page:/home", "user:7:feed", "unrelated"] {
        cache.set(key, "old").await?;
    }
    invalidate_pages(&cache).await?;
    for key in ["profile", "page:/home", "user:7:feed"] {
        assert_eq!(cache.get(key).await?, None, "{key}");
    }
    assert_eq!(cache.get("unrelated").await?, Some("old".into()));
});

example!(dependencies, "caching-rename_user.rs", |node| {
    rename_user(&node.cache()).await?;
    assert_eq!(node.cache().get("page:/ada").await?, None);
});

example!(lock, "locks-run_once.rs", |node| {
    run_once(&node.cache()).await?;
    // A second run would time out if the first had kept the lock.
    run_once(&node.cache()).await?;
});

example!(borrowed_key, "rust-types-visit.rs", |node| {
    visit(&node.cache(), "ada", "/home").await?;
    assert_eq!(node.cache().get("ada").await?, Some("/home".into()));
    assert_eq!(node.cache().counter("visits:ada").get().await?, 1);
});

example!(typed, "rust-types-store_user.rs", |node| {
    let stored = store_user(&node.cache(), &User { name: "ada".into() }).await?;
    assert_eq!(stored.map(|user| user.name), Some("ada".into()));
    assert_eq!(node.cache().get("user:42").await?, Some(r#"{"name":"ada"}"#.into()));
});

example!(atomic_update, "rust-types-sell_tea.rs", |node| {
    assert!(sell_tea(&node.cache()).await?);
    assert_eq!(node.cache().get("stock:tea").await?, Some("9".into()));
});

example!(queue, "rust-types-send_mail.rs", |node| {
    send_mail(&node.cache()).await?;
    assert_eq!(node.cache().list("{mail}:waiting").len().await?, 0);
    assert_eq!(node.cache().list("{mail}:active").len().await?, 0);
});

example!(crdt_value, "rust-types-fill_cart.rs", |node| {
    fill_cart(&node.cache()).await?;
    let cart = node.cache().crdt::<Orswot<String, u64>>("cart:ada").get().await?.unwrap();
    assert!(cart.contains(&"tea".to_owned()).val);
});

example!(web_service, "web-services-app.rs", |node| {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    let server = listener.local_addr()?;
    tokio::spawn(axum::serve(listener, app(&node)).into_future());
    let request = "GET /news HTTP/1.1\r\nhost: shop\r\nconnection: close\r\n\r\n";
    let response = super::exchange(server, request).await?;
    assert!(response.contains("cache-status") && response.contains("all is well"), "{response}");
});

example!(redis_port, "features-open_redis_port.rs", |node| {
    let addr = std::net::TcpListener::bind("127.0.0.1:0")?.local_addr()?;
    open_redis_port(&node, RedisConfig { addr, ..RedisConfig::default() }).await?;
    assert_eq!(super::exchange(addr, "PING\r\nQUIT\r\n").await?, "+PONG\r\n+OK\r\n");
});

mod two_nodes {
    include!(concat!(env!("OUT_DIR"), "/manual/features-start_two.rs"));

    #[tokio::test]
    async fn works_as_described() {
        let [first, second] = start_two().await.unwrap();
        first.cache().with(rumour::Consistency::All).set("greeting", "hello").await.unwrap();
        let read = second.cache().with(rumour::Consistency::All).get("greeting").await.unwrap();
        assert_eq!(read, Some("hello".into()));
    }
}

mod worker {
    include!(concat!(env!("OUT_DIR"), "/manual/workers-start_worker.rs"));

    #[tokio::test]
    async fn works_as_described() {
        let key = ClusterKey::generate().unwrap();
        let builder = Node::builder().name("server").cluster_key(key.clone()).listen("127.0.0.1:0");
        let server = builder.start().await.unwrap();
        let worker = start_worker(key, &server.addr().to_string()).await.unwrap();
        worker.cache().set("greeting", "hello").await.unwrap();
        assert_eq!(server.cache().get("greeting").await.unwrap(), Some("hello".into()));
    }
}
