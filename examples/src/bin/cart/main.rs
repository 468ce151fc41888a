//! A shopping cart is edited on both sides of a partition, and no edit is lost: `cargo run --example cart`.

mod link;

use std::time::Duration;

use rumour::crdts::{CmRDT, Orswot};
use rumour::{CacheError, ClusterKey, Node, NotReady};

/// A set in which an addition wins over a concurrent removal.
type Cart = Orswot<String, u64>;

const KEY: &str = "cart:ada";

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let key = ClusterKey::generate()?;
    let link = link::Link::default();
    let builder = |name: &str| Node::builder().name(name).cluster_key(key.clone());
    let frankfurt = link.attach(builder("frankfurt")).await?.start().await?;
    let oregon = link.attach(builder("oregon")).await?.seed(frankfurt.addr().to_string()).start().await?;
    // Only an owner of a key can answer without the other node.
    wait_until_ready(&oregon).await?;

    add(&frankfurt, "bread").await?;
    add(&frankfurt, "milk").await?;
    println!("connected, both have {:?}", agreed_items(&frankfurt, &oregon).await?);

    link.set_cut(true);
    add(&frankfurt, "apples").await?;
    remove(&oregon, "milk").await?;
    add(&oregon, "tea").await?;
    println!("partitioned, frankfurt has {:?}", items(&frankfurt).await?);
    println!("partitioned, oregon has {:?}", items(&oregon).await?);

    link.set_cut(false);
    println!("healed, both have {:?}", agreed_items(&frankfurt, &oregon).await?);
    Ok(())
}

async fn add(node: &Node, item: &str) -> Result<(), CacheError> {
    let add = |cart: &mut Cart, actor: u64| {
        let context = cart.read_ctx().derive_add_ctx(actor);
        cart.apply(cart.add(item.to_owned(), context));
    };
    node.cache().crdt::<Cart>(KEY).update(add).await
}

async fn remove(node: &Node, item: &str) -> Result<(), CacheError> {
    let remove = |cart: &mut Cart, _actor: u64| {
        let context = cart.read_ctx().derive_rm_ctx();
        cart.apply(cart.rm(item.to_owned(), context));
    };
    node.cache().crdt::<Cart>(KEY).update(remove).await
}

async fn items(node: &Node) -> Result<Vec<String>, CacheError> {
    let cart = node.cache().crdt::<Cart>(KEY).get().await?.unwrap_or_default();
    let mut items = Vec::from_iter(cart.read().val);
    items.sort();
    Ok(items)
}

async fn wait_until_ready(node: &Node) -> Result<(), NotReady> {
    for _ in (0..6_000).take_while(|_| node.check_ready().is_err()) {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    node.check_ready()
}

async fn agreed_items(one: &Node, other: &Node) -> anyhow::Result<Vec<String>> {
    for _ in 0..3_000 {
        let seen = items(one).await?;
        if seen == items(other).await? {
            return Ok(seen);
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    anyhow::bail!("the carts still differ after 30 s")
}
