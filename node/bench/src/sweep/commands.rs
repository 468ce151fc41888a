//! The data commands of a running node, according to its reply to `COMMAND`.

use anyhow::{Result, bail, ensure};

use super::recipes::{Dataset, Recipe};
use crate::support::{Client, Reply};

/// rumour refuses this command.
const REFUSED: &str = "swapdb";

/// The commands that read or write keys, and whether each of them writes.
pub(super) struct DataCommands(Vec<(String, bool)>);

impl DataCommands {
    pub(super) fn fetch(client: &mut Client) -> Result<Self> {
        let mut entries = client.ask("COMMAND")?.items();
        let mut commands = Vec::new();
        while let Some(entry) = entries.pop() {
            let fields = entry.items();
            let [Reply::Bulk(name), _, _, _, _, _, Reply::Many(categories), _, _, Reply::Many(subcommands)] =
                &fields[..]
            else {
                bail!("COMMAND has an unexpected entry: {fields:?}");
            };
            entries.extend_from_slice(subcommands);
            let name = String::from_utf8(name.clone())?;
            let has = |category: &str| categories.contains(&Reply::Status(category.to_owned()));
            // The subcommands of SCRIPT and FUNCTION manage code, and use no keys.
            let uses_keys =
                if has("@scripting") { !name.contains('|') } else { has("@read") || has("@write") };
            if uses_keys && subcommands.is_empty() && name != REFUSED {
                commands.push((name, has("@write")));
            }
        }
        ensure!(!commands.is_empty(), "COMMAND lists no data command");
        Ok(Self(commands))
    }

    /// Fails if a command has no recipe.
    pub(super) fn check_covered(&self, datasets: &[Dataset]) -> Result<()> {
        let has_recipe =
            |name| datasets.iter().flat_map(|dataset| &dataset.recipes).any(|recipe| recipe.measures(name));
        let missing =
            Vec::from_iter(self.0.iter().map(|(name, _)| name.as_str()).filter(|name| !has_recipe(name)));
        ensure!(
            missing.is_empty(),
            "add recipes to node/bench/src/sweep/recipes.txt for: {}",
            missing.join(", ")
        );
        Ok(())
    }

    pub(super) fn is_write(&self, recipe: &Recipe) -> bool {
        self.0.iter().any(|(name, writes)| *writes && recipe.measures(name))
    }
}
