//! A lock guards a SQLite table. Its first holder is paused until another node has taken over, and the table
//! refuses its late write: `cargo run -p rumour-examples --bin fencing`.

use std::sync::mpsc;
use std::time::Duration;

use rumour::{ClusterKey, Node};
use sqlx::{Connection, SqliteConnection};

const LEASE: Duration = Duration::from_secs(1);

/// Reads the balance, and makes the table refuse lower tokens from now on.
async fn read(database: &mut SqliteConnection, fence: u64) -> anyhow::Result<i64> {
    let claim = "UPDATE accounts SET fence = ?1 WHERE id = 1 AND fence <= ?1 RETURNING balance";
    Ok(sqlx::query_scalar(claim).bind(i64::try_from(fence)?).fetch_one(database).await?)
}

/// Writes the balance unless the table has seen a higher token. Returns whether it did.
async fn write(database: &mut SqliteConnection, fence: u64, balance: i64) -> anyhow::Result<bool> {
    let update = sqlx::query("UPDATE accounts SET balance = ?2 WHERE id = 1 AND fence <= ?1");
    Ok(update.bind(i64::try_from(fence)?).bind(balance).execute(database).await?.rows_affected() == 1)
}

/// Adds to the balance under the lock, and calls `meanwhile` between the read and the write.
async fn deposit(node: &Node, url: &str, amount: i64, meanwhile: impl FnOnce()) -> anyhow::Result<()> {
    let mut database = SqliteConnection::connect(url).await?;
    let guard = node.cache().lock("account:1").lease(LEASE).wait(Duration::from_secs(30)).await?;
    let balance = read(&mut database, guard.fence()).await?;
    meanwhile();
    let outcome =
        if write(&mut database, guard.fence(), balance + amount).await? { "accepted" } else { "refused" };
    println!("the deposit of {amount} with token {} is {outcome}", guard.fence());
    Ok(())
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let url = format!("sqlite://{}?mode=rwc", folder.path().join("bank.db").display());
    let mut database = SqliteConnection::connect(&url).await?;
    let schema = "CREATE TABLE accounts (id INTEGER PRIMARY KEY, balance INTEGER, fence INTEGER);
                  INSERT INTO accounts VALUES (1, 100, 0)";
    sqlx::raw_sql(schema).execute(&mut database).await?;

    let key = ClusterKey::generate()?;
    let builder = |name: &str| Node::builder().name(name).cluster_key(key.clone()).listen("127.0.0.1:0");
    let first = builder("first").start().await?;
    let _second = builder("second").seed(first.addr().to_string()).start().await?;

    // This node has one thread. Blocking it stops the renewals too, as a long pause of the process would.
    let slow = builder("slow").seed(first.addr().to_string());
    let slow_url = url.clone();
    let (has_paused, paused) = tokio::sync::oneshot::channel();
    let (resume, resumed) = mpsc::channel::<()>();
    let slow = std::thread::spawn(move || {
        let pause = || {
            println!("the first holder has read the balance, and is paused");
            let _ = (has_paused.send(()), resumed.recv());
        };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(async { deposit(&slow.start().await?, &slow_url, 10, pause).await })
    });

    paused.await?;
    deposit(&first, &url, 50, || ()).await?;
    drop(resume);
    // The other nodes keep running on the runtime's own threads.
    slow.join().map_err(|_| anyhow::anyhow!("the slow node has panicked"))??;
    let balance: i64 = sqlx::query_scalar("SELECT balance FROM accounts").fetch_one(&mut database).await?;
    println!("the balance is {balance}");
    Ok(())
}
