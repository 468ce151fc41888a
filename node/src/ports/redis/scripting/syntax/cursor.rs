//! The steps of the parser that copy single tokens, and the limits on the size of a script.

use super::lexer::Kind;
use super::{Parsed, Parser};

/// The maximum nesting of blocks and expressions, as in Lua 5.1.
const DEPTH_LIMIT: usize = 200;
/// The maximum height of the syntax tree, which Luau compiles recursively. Chains such as `a.b.c` and
/// `a + b + c` add to the height without nesting.
const HEIGHT_LIMIT: usize = 400;
/// The maximum number of tokens. The compiler's time and memory are outside of the budget of a script.
const TOKENS_LIMIT: usize = 500_000;

impl Parser<'_> {
    /// Returns the next token if it is a keyword or a symbol, and otherwise an empty string.
    pub(super) fn fixed(&self) -> &'static str {
        if let Kind::Fixed(text) = self.token.kind { text } else { "" }
    }

    pub(super) fn is_at_block_end(&self) -> bool {
        matches!(self.token.kind, Kind::End | Kind::Fixed("else" | "elseif" | "end" | "until"))
    }

    /// Copies the next token to the output.
    pub(super) fn advance(&mut self) -> Parsed {
        self.tokens += 1;
        if self.tokens > TOKENS_LIMIT {
            return Err(self.token.error(&format!("script has more than {TOKENS_LIMIT} tokens")));
        }
        self.output.token(&self.token);
        self.previous_line = self.token.line;
        self.token = self.lexer.next_token()?;
        Ok(())
    }

    /// Copies the next token if it is `fixed`, and returns whether it was.
    pub(super) fn accept(&mut self, fixed: &str) -> Parsed<bool> {
        if self.fixed() == fixed { self.advance().map(|()| true) } else { Ok(false) }
    }

    pub(super) fn expect(&mut self, fixed: &str) -> Parsed {
        if self.accept(fixed)? { Ok(()) } else { Err(self.token.error(&format!("'{fixed}' expected"))) }
    }

    /// Expects the token that closes `opener`, which is on `line`.
    pub(super) fn close(&mut self, closer: &str, opener: &str, line: usize) -> Parsed {
        if self.fixed() == closer || self.token.line == line {
            return self.expect(closer);
        }
        Err(self.token.error(&format!("'{closer}' expected (to close '{opener}' at line {line})")))
    }

    pub(super) fn name(&mut self) -> Parsed {
        if self.token.kind == Kind::Name {
            self.advance()
        } else {
            Err(self.token.error("'<name>' expected"))
        }
    }

    pub(super) fn names(&mut self, separator: &str) -> Parsed {
        self.name()?;
        while self.accept(separator)? {
            self.name()?;
        }
        Ok(())
    }

    /// Reads one node of the syntax tree with `parse`, and limits the nesting.
    pub(super) fn nested<T>(&mut self, parse: impl FnOnce(&mut Self) -> Parsed<T>) -> Parsed<T> {
        let siblings_height = std::mem::take(&mut self.height);
        self.depth += 1;
        self.grow(0)?;
        let node = parse(self)?;
        self.grow(1)?;
        self.depth -= 1;
        self.height = self.height.max(siblings_height);
        Ok(node)
    }

    /// Records that the current node has become the descendant of `levels` new nodes.
    pub(super) fn grow(&mut self, levels: usize) -> Parsed {
        self.height += levels;
        if self.depth > DEPTH_LIMIT || self.height > HEIGHT_LIMIT {
            return Err(format!("user_script:{}: chunk has too many syntax levels", self.token.line));
        }
        Ok(())
    }
}
