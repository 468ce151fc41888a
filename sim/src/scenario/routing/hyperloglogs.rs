//! Adds to one HyperLogLog at all nodes without routing, and checks that every addition counts.

use super::*;

pub(super) async fn check(cluster: &Cluster) -> Result<(), Failed> {
    // An unrouted write may be lost in a crash.
    for fault in Disruption::draw(cluster).into_iter().filter(|fault| *fault != Disruption::Crash) {
        let [key, model] = ["visitors", "model"].map(|name| key_named(format_args!("{name}-{fault:?}")));
        let (attempts, failed) = (Cell::new(0_u32), RefCell::new(Vec::new()));
        let step = async |client: &mut Client| {
            let element = attempts.replace(attempts.get() + 1).to_string();
            let outcome = client.call(&["PFADD", &key, &element]).await;
            failed.borrow_mut().extend(outcome.is_err().then_some(element));
            outcome.map(drop)
        };
        repeat_during(cluster, fault, "local", step).await?;
        // Additions are idempotent, so those with an unknown outcome are repeated.
        for (key, elements) in
            [(&key, failed.take()), (&model, (0..attempts.get()).map(|n| n.to_string()).collect())]
        {
            let command =
                Vec::from_iter(["PFADD", key].into_iter().chain(elements.iter().map(String::as_str)));
            call_once(cluster, 0, "all", &command).await?;
        }
        let expected = call_once(cluster, 0, "all", &["PFCOUNT", &model]).await?.number()?;
        let shown = read_everywhere(cluster, "local", &["PFCOUNT", &key]).await?;
        let rule = "concurrent additions all count";
        require(cluster, shown.iter().all(|count| *count == expected), rule, || {
            format!("{fault:?}: {shown:?} instead of {expected}")
        });
    }
    Ok(())
}
