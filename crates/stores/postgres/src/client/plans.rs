//! Makes functions of the frequent statements, so that the server plans each of them once in a session.
//!
//! Planning such a statement costs several times as much as running it. A function keeps its plan behind any pooler, and has
//! settings of its own for that plan. Without a pooler, the call of the function is [prepared](super::prepared), too.

use super::statements::in_schema;

/// The settings of each function. They keep a plan that is made while a table is small from reading all its rows.
const SETTINGS: &str = "SET plan_cache_mode = force_generic_plan SET enable_seqscan = off \
    SET enable_bitmapscan = off SET jit = off";

/// A statement that only reads, and the function that stands for it. Other versions of aft may call the function, so other results need a
/// new name.
pub(super) struct Planned {
    pub name: &'static str,
    pub text: &'static str,
    pub body: Body,
    /// The types of the parameters, and of the columns.
    pub parameters: &'static [&'static str],
    pub columns: &'static [&'static str],
}

/// How a function finds the rows of its statement.
pub(super) enum Body {
    Statement,
    /// This block returns some rows, and changes the parameters so that the statement has the others.
    BlockAndStatement(&'static str),
    Block(&'static str),
}

impl Planned {
    /// The statement that makes the function.
    pub fn definition(&self) -> String {
        let Self { name, text, .. } = self;
        let body = match self.body {
            Body::Statement => format!("    RETURN QUERY {text};\n"),
            Body::BlockAndStatement(block) => format!("{block}    RETURN QUERY {text};\n"),
            Body::Block(block) => block.to_owned(),
        };
        let columns = self.columns.iter().enumerate().map(|(at, kind)| format!("c{at} {kind}"));
        let columns = columns.collect::<Vec<_>>().join(", ");
        let parameters = self.parameters.join(", ");
        format!(
            "CREATE OR REPLACE FUNCTION aft.{name}({parameters}) RETURNS TABLE ({columns})\n\
             LANGUAGE plpgsql STABLE {SETTINGS} AS $$\nBEGIN\n{body}END\n$$;\n\
             GRANT EXECUTE ON FUNCTION aft.{name} TO PUBLIC;\n"
        )
    }

    /// What a client sends to a store with or without the function.
    pub fn statement(&self, schema: &str, has_function: bool) -> String {
        let numbers = (1..=self.parameters.len()).map(|number| format!("${number}"));
        let call =
            format!("SELECT * FROM aft.{}({})", self.name, numbers.collect::<Vec<_>>().join(", "));
        in_schema(if has_function { &call } else { self.text }, schema)
    }
}
