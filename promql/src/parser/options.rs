//! What a parser accepts.

/// Feature flags and limits of the parser. The default accepts what Prometheus accepts without feature flags.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ParserOptions {
    /// `promql-experimental-functions`
    pub experimental_functions: bool,
    /// `promql-extended-range-selectors`: `anchored` and `smoothed`
    pub extended_range_selectors: bool,
    /// `promql-binop-fill-modifiers`: `fill`, `fill_left`, `fill_right`
    pub fill_modifiers: bool,
    /// The longest query, in bytes.
    pub text_bytes_max: usize,
    /// The maximum depth of the tree, because everything that walks it recurses. A chain of operators (`a + b + c`) is as deep as it is
    /// long.
    pub depth_max: usize,
    /// The most expressions in one query.
    pub nodes_max: usize,
}

impl ParserOptions {
    /// Enables all experimental features.
    pub fn experimental() -> Self {
        Self { experimental_functions: true, extended_range_selectors: true, fill_modifiers: true, ..Self::default() }
    }
}

impl Default for ParserOptions {
    fn default() -> Self {
        Self {
            experimental_functions: false,
            extended_range_selectors: false,
            fill_modifiers: false,
            text_bytes_max: 1 << 20,
            depth_max: 250,
            nodes_max: 20_000,
        }
    }
}
