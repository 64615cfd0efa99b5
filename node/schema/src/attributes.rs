//! Helpers that read the attributes and tokens of syntax nodes.

use proc_macro2::{Delimiter, TokenStream, TokenTree};
use quote::ToTokens;
use syn::{Attribute, Meta};

/// The options in all attributes of one name. `#[serde(a, b = "x", c(d = "y"))]` has `a`, `b` with
/// the value `x`, and `c.d` with `y`.
pub(crate) struct AttributeOptions(pub(crate) Vec<(String, String)>);

impl AttributeOptions {
    pub(crate) fn parse(attributes: &[Attribute], name: &str) -> Self {
        let mut options = Self(Vec::new());
        for attribute in attributes
            .iter()
            .filter(|candidate| candidate.path().is_ident(name))
        {
            if let Meta::List(list) = &attribute.meta {
                options.add_options("", list.tokens.clone());
            }
        }
        options
    }

    fn add_options(&mut self, prefix: &str, tokens: TokenStream) {
        let tokens: Vec<_> = tokens.into_iter().collect();
        for option in tokens.split(|token| is_punct(token, ',')) {
            match option {
                [name, TokenTree::Group(inner)] => {
                    self.add_options(&format!("{name}."), inner.stream())
                }
                [name, equals, value] if is_punct(equals, '=') => {
                    let value = value.to_string().trim_matches('"').to_owned();
                    self.0.push((format!("{prefix}{name}"), value));
                }
                // A word, or the last segment of a path.
                [.., name] => self.0.push((format!("{prefix}{name}"), String::new())),
                [] => {}
            }
        }
    }

    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        let option = self.0.iter().find(|(option_name, _)| option_name == name);
        option.map(|(_, value)| value.as_str())
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.get(name).is_some()
    }
}

pub(crate) fn derives(attributes: &[Attribute], name: &str) -> bool {
    AttributeOptions::parse(attributes, "derive").has(name)
}

/// Whether an item is compiled only for tests. Fuzz targets count as tests.
pub(crate) fn is_test_only(attributes: &[Attribute]) -> bool {
    let conditions = AttributeOptions::parse(attributes, "cfg");
    let fuzz: Attribute = syn::parse_quote!(#[cfg(any(test, feature = "fuzz"))]);
    let is_fuzz = |attribute: &Attribute| flat_tokens(&attribute.meta) == flat_tokens(&fuzz.meta);
    conditions.has("test") || conditions.has("all.test") || attributes.iter().any(is_fuzz)
}

pub(crate) fn is_punct(token: &TokenTree, expected: char) -> bool {
    matches!(token, TokenTree::Punct(punct) if punct.as_char() == expected)
}

/// Returns the tokens of a node without attributes, doc comments and commas. Commas are dropped
/// because their presence depends on formatting.
pub(crate) fn flat_tokens(node: &impl ToTokens) -> Vec<String> {
    let mut flat = Vec::new();
    let mut stream = node.to_token_stream().into_iter();
    while let Some(token) = stream.next() {
        match token {
            _ if is_punct(&token, '#') => drop(stream.next()),
            _ if is_punct(&token, ',') => {}
            TokenTree::Group(group) => {
                flat.push("(".to_owned());
                flat.extend(flat_tokens(&group.stream()));
                flat.push(")".to_owned());
            }
            _ => flat.push(token.to_string()),
        }
    }
    flat
}

/// Formats a node as one line of text. The spacing is defined here, so that it does not change with
/// a library's version.
pub(crate) fn source_text(node: &impl ToTokens) -> String {
    let mut line = String::new();
    let mut follows_word = false;
    for token in node.to_token_stream() {
        let is_word = matches!(token, TokenTree::Ident(_) | TokenTree::Literal(_));
        if (is_word && follows_word) || line.ends_with(',') {
            line.push(' ');
        }
        follows_word = is_word;
        let TokenTree::Group(group) = token else {
            line += &token.to_string().replace('\n', "\\n");
            continue;
        };
        let inner = source_text(&group.stream());
        line += &match group.delimiter() {
            Delimiter::Parenthesis => format!("({inner})"),
            Delimiter::Brace => format!("{{{inner}}}"),
            Delimiter::Bracket => format!("[{inner}]"),
            Delimiter::None => inner,
        };
    }
    line.trim_end_matches(',').to_owned()
}

pub(crate) fn path_segments(path: &syn::Path) -> Vec<String> {
    let segments = path.segments.iter();
    segments.map(|segment| segment.ident.to_string()).collect()
}

/// The type arguments of the last segment of a path.
pub(crate) fn type_arguments(path: &syn::Path) -> Vec<&syn::Type> {
    let arguments = path.segments.last().map(|segment| &segment.arguments);
    let Some(syn::PathArguments::AngleBracketed(arguments)) = arguments else {
        return Vec::new();
    };
    let types = arguments.args.iter().filter_map(|argument| match argument {
        syn::GenericArgument::Type(ty) => Some(ty),
        _ => None,
    });
    types.collect()
}
