//! One set of cache operations, which a client sends either through the Rust API or through a Redis
//! connection. The checks do not depend on which one it uses.

use crate::harness::prelude::*;

use rumour::NodeId;

/// A client's access to one node at one consistency level.
pub(crate) struct Session {
    cache: Cache,
    redis: Option<Connection>,
}

/// The values that an invalidation hides.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Scope {
    Tag(String),
    Prefix(String),
    /// The keys that end with this text, as a pattern.
    Suffix(String),
}

impl Scope {
    /// Returns whether the scope includes a value with these tags.
    pub(crate) fn covers(&self, key: &str, tags: &[String]) -> bool {
        match self {
            Self::Tag(tag) => tags.contains(tag),
            Self::Prefix(prefix) => key.starts_with(prefix),
            Self::Suffix(suffix) => key.ends_with(suffix),
        }
    }
}

impl Session {
    /// Opens a session that uses a Redis connection with a probability of one half.
    pub(crate) fn draw(cache: &Cache, level: Consistency, rng: &mut SmallRng) -> Self {
        let redis = rng.random::<bool>().then(|| Connection::connect(cache.engine(), level));
        Self { cache: cache.with(level), redis }
    }

    pub(crate) fn node(&self) -> &NodeId {
        self.cache.engine().node()
    }

    pub(crate) async fn get(&mut self, key: &str) -> Result<Option<Bytes>, Failed> {
        match &mut self.redis {
            Some(redis) => redis.call(&["GET", key]).await?.value(),
            None => Ok(self.cache.get(key).await?),
        }
    }

    pub(crate) async fn get_many(&mut self, keys: &[String]) -> Result<Vec<Option<Bytes>>, Failed> {
        let Some(redis) = &mut self.redis else { return Ok(self.cache.get_many(keys).await?) };
        let command = Vec::from_iter(["MGET"].into_iter().chain(keys.iter().map(String::as_str)));
        redis.call(&command).await?.items()?.into_iter().map(Reply::value).collect()
    }

    pub(crate) async fn set(&mut self, key: &str, value: &str, tags: &[String]) -> Result<(), Failed> {
        let Some(redis) = &mut self.redis else {
            self.cache.set(key.to_owned(), value.to_owned()).tags(tags).await?;
            return Ok(());
        };
        let count = tags.len().to_string();
        let mut command = match tags {
            [] => vec!["SET", key, value],
            _ => vec!["RUMOUR.SET", key, value, "TAGS", &count],
        };
        command.extend(tags.iter().map(String::as_str));
        redis.call(&command).await.map(drop)
    }

    /// Returns whether the key existed.
    pub(crate) async fn delete(&mut self, key: &str) -> Result<bool, Failed> {
        match &mut self.redis {
            Some(redis) => redis.call(&["DEL", key]).await?.flag(),
            None => Ok(self.cache.delete(key).await?),
        }
    }

    /// Returns whether the key exists.
    pub(crate) async fn expire(&mut self, key: &str, ttl: Duration) -> Result<bool, Failed> {
        match &mut self.redis {
            Some(redis) => redis.call(&["PEXPIRE", key, &ttl.as_millis().to_string()]).await?.flag(),
            None => Ok(self.cache.expire(key, ttl).await?),
        }
    }

    /// Adds to a counter and returns its new total.
    pub(crate) async fn add(&mut self, key: &str, by: i64) -> Result<i64, Failed> {
        match &mut self.redis {
            Some(redis) => redis.call(&["INCRBY", key, &by.to_string()]).await?.number(),
            None => Ok(self.cache.counter(key.to_owned()).add(by).await?),
        }
    }

    pub(crate) async fn total(&mut self, key: &str) -> Result<i64, Failed> {
        match &mut self.redis {
            Some(redis) => redis.call(&["GET", key]).await?.number(),
            None => Ok(self.cache.counter(key.to_owned()).get().await?),
        }
    }

    /// Adds a member to a set and returns whether it is new.
    pub(crate) async fn insert(&mut self, key: &str, member: &str) -> Result<bool, Failed> {
        match &mut self.redis {
            Some(redis) => redis.call(&["SADD", key, member]).await?.flag(),
            None => Ok(self.cache.set_of(key.to_owned()).insert(member).await?),
        }
    }

    /// Removes a member from a set and returns whether it was there.
    pub(crate) async fn remove(&mut self, key: &str, member: &str) -> Result<bool, Failed> {
        match &mut self.redis {
            Some(redis) => redis.call(&["SREM", key, member]).await?.flag(),
            None => Ok(self.cache.set_of(key.to_owned()).remove(member).await?),
        }
    }

    pub(crate) async fn members(&mut self, key: &str) -> Result<BTreeSet<Bytes>, Failed> {
        let Some(redis) = &mut self.redis else {
            return Ok(self.cache.set_of(key.to_owned()).members().await?.into_iter().collect());
        };
        let members = redis.call(&["SMEMBERS", key]).await?.items()?;
        members.into_iter().filter_map(|member| member.value().transpose()).collect()
    }

    pub(crate) async fn invalidate(&mut self, scope: &Scope, is_soft: bool) -> Result<(), Failed> {
        let (kind, text) = match scope {
            Scope::Tag(tag) => ("TAG", tag.clone()),
            Scope::Prefix(prefix) => ("PREFIX", prefix.clone()),
            Scope::Suffix(suffix) => ("PATTERN", format!("*{suffix}")),
        };
        if let Some(redis) = &mut self.redis {
            let mut command = vec!["RUMOUR.INVALIDATE", kind, &text];
            command.extend(is_soft.then_some("SOFT"));
            return redis.call(&command).await.map(drop);
        }
        let request = match scope {
            Scope::Tag(_) => self.cache.invalidate_tag(text),
            Scope::Prefix(_) => self.cache.invalidate_prefix(text),
            Scope::Suffix(_) => self.cache.invalidate_pattern(text),
        };
        if is_soft { request.soft() } else { request }.await.map_err(|error| match error {
            // Only a worker that reaches no server refuses an invalidation in this way.
            CacheError::Unanswered => Failed::Unavailable(error.to_string()),
            _ => error.into(),
        })
    }
}
