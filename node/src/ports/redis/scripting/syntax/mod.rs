//! Checks that a script is valid Lua 5.1, and translates it to Luau source with the same meaning.
//!
//! Luau's compiler therefore never sees bytecode, its own language extensions or deeply nested input. The
//! translation copies the tokens, with these changes:
//!
//! - The script becomes a function with the parameters `KEYS` and `ARGV`.
//! - Each operand of `..` passes through `__operand`, which formats numbers with 14 digits.
//! - A variadic function that uses `arg` gets that local variable.

mod cursor;
mod lexer;
mod output;

use self::lexer::{Kind, Lexer, Token};
use self::output::Output;

const UNARY_PRIORITY: u8 = 8;

/// The error is a message in the format of Lua 5.1.
type Parsed<T = ()> = Result<T, String>;

/// Returns the source of a Luau chunk that returns the script as a function.
pub(super) fn translate(source: &[u8]) -> Parsed<Vec<u8>> {
    let mut lexer = Lexer::new(source);
    let mut parser = Parser {
        token: lexer.next_token()?,
        lexer,
        output: Output::new(),
        previous_line: 1,
        tokens: 0,
        depth: 0,
        height: 0,
        arg_uses: 0,
        function: FunctionState { is_variadic: true, ..FunctionState::default() },
    };
    parser.output.text("return function(KEYS, ARGV, ...) ");
    parser.block()?;
    if parser.token.kind != Kind::End {
        return Err(parser.token.error("'<eof>' expected"));
    }
    parser.output.text("end");
    Ok(parser.output.finish())
}

/// The facts about an expression that its context depends on.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Expression {
    Variable,
    Call,
    /// A string literal or a concatenation.
    Text,
    Other,
}

#[derive(Default)]
struct FunctionState {
    is_variadic: bool,
    uses_dots: bool,
    loops: usize,
}

struct Parser<'a> {
    lexer: Lexer<'a>,
    /// The next token, which has not been copied yet.
    token: Token<'a>,
    output: Output,
    previous_line: usize,
    tokens: usize,
    depth: usize,
    /// The height of the node that is being read, so far.
    height: usize,
    /// The number of times that the name `arg` has been read.
    arg_uses: usize,
    function: FunctionState,
}

impl Parser<'_> {
    fn block(&mut self) -> Parsed {
        while !self.is_at_block_end() {
            let is_last = matches!(self.fixed(), "return" | "break");
            self.nested(Self::statement)?;
            // The separator keeps Luau from reading names such as `type` and `continue` as keywords.
            if !self.accept(";")? {
                self.output.text("; ");
            }
            if is_last {
                break;
            }
        }
        Ok(())
    }

    fn statement(&mut self) -> Parsed {
        let keyword = self.fixed();
        let line = self.token.line;
        if !matches!(
            keyword,
            "if" | "while" | "do" | "for" | "repeat" | "function" | "local" | "return" | "break"
        ) {
            return self.call_or_assignment();
        }
        self.advance()?;
        match keyword {
            "if" => self.branches()?,
            "while" | "for" => {
                if keyword == "for" {
                    self.for_head()?;
                } else {
                    self.expression()?;
                }
                self.expect("do")?;
                self.loop_body()?;
            }
            "do" => self.block()?,
            "repeat" => {
                self.loop_body()?;
                self.close("until", keyword, line)?;
                return self.expression();
            }
            "function" => {
                self.names(".")?;
                if self.accept(":")? {
                    self.name()?;
                }
                return self.function_body(line);
            }
            "local" => return self.local(),
            "return" if self.is_at_block_end() || self.fixed() == ";" => return Ok(()),
            "return" => return self.expressions(),
            _ if self.function.loops == 0 => return Err(self.token.error("no loop to break")),
            _ => return Ok(()),
        }
        self.close("end", keyword, line)
    }

    fn branches(&mut self) -> Parsed {
        let mut count = 0;
        loop {
            count += 1;
            self.expression()?;
            self.expect("then")?;
            self.block()?;
            if !self.accept("elseif")? {
                break;
            }
        }
        if self.accept("else")? {
            self.block()?;
        }
        // Luau nests each `elseif` in the branch before it.
        self.grow(count)
    }

    fn for_head(&mut self) -> Parsed {
        self.name()?;
        if self.accept("=")? {
            self.expression()?;
            self.expect(",")?;
            self.expression()?;
            return if self.accept(",")? { self.expression() } else { Ok(()) };
        }
        if self.accept(",")? {
            self.names(",")?;
        } else if self.fixed() != "in" {
            return Err(self.token.error("'=' or 'in' expected"));
        }
        self.expect("in")?;
        self.expressions()
    }

    fn loop_body(&mut self) -> Parsed {
        self.function.loops += 1;
        self.block()?;
        self.function.loops -= 1;
        Ok(())
    }

    fn local(&mut self) -> Parsed {
        if self.accept("function")? {
            self.name()?;
            return self.function_body(self.token.line);
        }
        self.names(",")?;
        if self.accept("=")? { self.expressions() } else { Ok(()) }
    }

    fn call_or_assignment(&mut self) -> Parsed {
        let mut target = self.suffixed()?;
        if target == Expression::Call {
            return Ok(());
        }
        while target == Expression::Variable {
            if !self.accept(",")? {
                self.expect("=")?;
                return self.expressions();
            }
            target = self.suffixed()?;
        }
        Err(self.token.error("syntax error"))
    }

    fn function_body(&mut self, line: usize) -> Parsed {
        let outer = std::mem::take(&mut self.function);
        self.expect("(")?;
        let mut has_more = self.fixed() != ")";
        while has_more {
            self.function.is_variadic = self.fixed() == "...";
            if self.token.kind != Kind::Name && !self.function.is_variadic {
                return Err(self.token.error("<name> or '...' expected"));
            }
            self.advance()?;
            has_more = !self.function.is_variadic && self.accept(",")?;
        }
        self.expect(")")?;
        let start = self.output.offset();
        let arg_uses = self.arg_uses;
        self.block()?;
        if self.function.is_variadic && self.arg_uses > arg_uses {
            self.output.insert(
                start,
                if self.function.uses_dots { "local arg; " } else { "local arg = __arg(...); " },
            );
        }
        self.function = outer;
        self.close("end", "function", line)
    }

    fn expressions(&mut self) -> Parsed {
        self.expression()?;
        while self.accept(",")? {
            self.expression()?;
        }
        Ok(())
    }

    fn expression(&mut self) -> Parsed {
        self.operation(0).map(drop)
    }

    /// Reads an expression up to the first operator whose priority is at most `limit`.
    fn operation(&mut self, limit: u8) -> Parsed<Expression> {
        self.nested(|parser| parser.operands(limit))
    }

    fn operands(&mut self, limit: u8) -> Parsed<Expression> {
        let start = self.output.offset();
        let mut left = if matches!(self.fixed(), "not" | "-" | "#") {
            self.advance()?;
            self.operation(UNARY_PRIORITY).map(|_| Expression::Other)?
        } else {
            self.simple()?
        };
        while let Some((_, right_priority)) = priorities(self.fixed()).filter(|(left, _)| *left > limit) {
            let is_concatenation = self.fixed() == "..";
            if is_concatenation {
                self.wrap_operand(start, left);
            }
            self.advance()?;
            let right_start = self.output.offset();
            let right = self.operation(right_priority)?;
            if is_concatenation {
                self.wrap_operand(right_start, right);
            }
            self.grow(1)?;
            left = if is_concatenation { Expression::Text } else { Expression::Other };
        }
        Ok(left)
    }

    /// Wraps the output from `start` on in a call. The inner parentheses keep only the first value.
    fn wrap_operand(&mut self, start: usize, operand: Expression) {
        if operand != Expression::Text {
            self.output.insert(start, "__operand((");
            self.output.text(")) ");
        }
    }

    fn simple(&mut self) -> Parsed<Expression> {
        match self.token.kind {
            Kind::String(_) => return self.advance().map(|()| Expression::Text),
            Kind::Number(_) | Kind::Fixed("nil" | "true" | "false") => self.advance()?,
            Kind::Fixed("...") if !self.function.is_variadic => {
                return Err(self.token.error("cannot use '...' outside a vararg function"));
            }
            Kind::Fixed("...") => {
                self.function.uses_dots = true;
                self.advance()?;
            }
            Kind::Fixed("{") => self.table()?,
            Kind::Fixed("function") => {
                self.advance()?;
                self.function_body(self.token.line)?;
            }
            _ => return self.suffixed(),
        }
        Ok(Expression::Other)
    }

    /// Reads a name or an expression in parentheses, and the indexes and calls that follow it.
    fn suffixed(&mut self) -> Parsed<Expression> {
        let line = self.token.line;
        let mut expression = if self.token.kind == Kind::Name {
            self.arg_uses += usize::from(self.token.text == b"arg");
            self.advance().map(|()| Expression::Variable)?
        } else if self.accept("(")? {
            self.expression()?;
            self.close(")", "(", line).map(|()| Expression::Other)?
        } else {
            return Err(self.token.error("unexpected symbol"));
        };
        loop {
            expression = match self.token.kind {
                Kind::Fixed(".") => {
                    self.advance().and_then(|()| self.name()).map(|()| Expression::Variable)?
                }
                Kind::Fixed("[") => self.index().map(|()| Expression::Variable)?,
                Kind::Fixed(":") => {
                    self.advance()?;
                    self.name()?;
                    self.arguments().map(|()| Expression::Call)?
                }
                Kind::Fixed("(" | "{") | Kind::String(_) => self.arguments().map(|()| Expression::Call)?,
                _ => return Ok(expression),
            };
            self.grow(1)?;
        }
    }

    fn index(&mut self) -> Parsed {
        self.advance()?;
        self.expression()?;
        self.expect("]")
    }

    fn arguments(&mut self) -> Parsed {
        let line = self.token.line;
        match self.token.kind {
            Kind::String(_) => self.advance(),
            Kind::Fixed("{") => self.table(),
            Kind::Fixed("(") if line != self.previous_line => {
                Err(self.token.error("ambiguous syntax (function call x new statement)"))
            }
            Kind::Fixed("(") => {
                self.advance()?;
                if self.fixed() != ")" {
                    self.expressions()?;
                }
                self.close(")", "(", line)
            }
            _ => Err(self.token.error("function arguments expected")),
        }
    }

    fn table(&mut self) -> Parsed {
        let line = self.token.line;
        self.advance()?;
        while self.fixed() != "}" {
            if self.fixed() == "[" {
                self.index()?;
                self.expect("=")?;
            } else if self.token.kind == Kind::Name
                && self.lexer.clone().next_token()?.kind == Kind::Fixed("=")
            {
                self.advance()?;
                self.advance()?;
            }
            self.expression()?;
            if !self.accept(",")? && !self.accept(";")? {
                break;
            }
        }
        self.close("}", "{", line)
    }
}

/// Returns the left and right priority of a binary operator.
fn priorities(operator: &str) -> Option<(u8, u8)> {
    Some(match operator {
        "or" => (1, 1),
        "and" => (2, 2),
        "<" | ">" | "<=" | ">=" | "==" | "~=" => (3, 3),
        ".." => (5, 4),
        "+" | "-" => (6, 6),
        "*" | "/" | "%" => (7, 7),
        "^" => (10, 9),
        _ => return None,
    })
}
