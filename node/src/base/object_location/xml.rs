//! Minimal inspection of S3's XML before `object_store` parses it.
//!
//! Searching for tags is enough, because a `<` in a key or a message is always escaped.

use object_store::path::Path;

/// Returns the text of the first element called `name`, still escaped.
pub(super) fn element<'a>(xml: &'a str, name: &str) -> Option<&'a str> {
    let (_, rest) = xml.split_once(&format!("<{name}>"))?;
    rest.split('<').next()
}

pub(super) fn root_is(xml: &str, name: &str) -> bool {
    let root = xml.split('<').skip(1).find(|tag| !tag.starts_with(['?', '!']));
    root.and_then(|tag| tag.split(|c: char| c == '>' || c.is_whitespace()).next()) == Some(name)
}

/// Checks that a page of a listing is complete, and removes the objects whose keys `object_store` would reject or alter.
pub(super) fn usable_listing(xml: &str) -> Result<String, &'static str> {
    let is_closed = xml.trim_end().rsplit_once("</").is_some_and(|(_, tag)| tag.starts_with("ListBucket"));
    if !is_closed {
        return Err("the reply is not a complete S3 listing");
    }
    let has_token = element(xml, "NextContinuationToken").is_some_and(|token| !token.trim().is_empty());
    if element(xml, "IsTruncated").is_some_and(|text| text.trim().eq_ignore_ascii_case("true")) && !has_token
    {
        return Err("the listing is truncated and has no continuation token");
    }
    let mut pieces = xml.split("<Contents>");
    let mut usable = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        let (object, rest) = piece.split_once("</Contents>").ok_or("the listing is malformed")?;
        if element(object, "Key").is_some_and(is_usable_key) {
            usable.extend(["<Contents>", piece]);
        } else {
            usable.push_str(rest);
        }
    }
    Ok(usable)
}

fn is_usable_key(escaped: &str) -> bool {
    // Parsing drops leading and trailing slashes and may trim whitespace, which must not turn one key into
    // another.
    resolve_characters(escaped).is_some_and(|key| {
        !key.ends_with(char::is_whitespace)
            && !key.contains(char::REPLACEMENT_CHARACTER)
            && Path::parse(&key).is_ok_and(|path| path.as_ref() == key)
    })
}

/// Resolves numeric references such as `&#9;`. Named references such as `&amp;` are kept, because their
/// characters are valid in any key.
fn resolve_characters(escaped: &str) -> Option<String> {
    let mut pieces = escaped.split("&#");
    let mut text = pieces.next()?.to_owned();
    for piece in pieces {
        let (number, rest) = piece.split_once(';')?;
        let number =
            number.strip_prefix('x').map_or_else(|| number.parse(), |hex| u32::from_str_radix(hex, 16));
        text.push(char::from_u32(number.ok()?)?);
        text.push_str(rest);
    }
    Some(text)
}
