//! Expands `macro_rules!` macros, which define public types such as `ErrorCode`.

use std::collections::BTreeMap;

use anyhow::{Result, bail};
use proc_macro2::{Group, TokenStream, TokenTree};
use quote::{ToTokens, quote};
use syn::ext::IdentExt as _;
use syn::parse::discouraged::Speculative as _;
use syn::parse::{ParseStream, Parser as _};

/// The input that each variable of a rule has matched.
type Captures = BTreeMap<String, Capture>;

#[derive(Clone)]
enum Capture {
    Tokens(TokenStream),
    Repeated(Vec<Capture>),
}

/// An element of a rule's pattern or template.
enum Piece {
    /// A token other than a group.
    Token(TokenTree),
    Group(proc_macro2::Delimiter, Vec<Piece>),
    /// `$name`, with the fragment specifier if it is in a pattern.
    Variable(String, Option<String>),
    /// `$(...)*`, with its separator.
    Repetition(Vec<Piece>, Option<TokenTree>),
}

/// Applies the first of `rules` that matches `input`.
pub(super) fn expand(rules: TokenStream, input: &TokenStream) -> Result<TokenStream> {
    let groups = rules.into_iter().filter_map(|token| match token {
        TokenTree::Group(group) => Some(group.stream()),
        _ => None,
    });
    for [pattern, template] in groups.collect::<Vec<_>>().as_chunks().0 {
        let pattern = pieces(pattern.clone(), true);
        let matcher = |input: ParseStream<'_>| capture(&pattern, input);
        if let Ok(captures) = matcher.parse2(input.clone()) {
            return substitute(&pieces(template.clone(), false), &captures);
        }
    }
    bail!("no rule matches")
}

fn pieces(tokens: TokenStream, is_pattern: bool) -> Vec<Piece> {
    let is_operator = |token: &TokenTree| ["*", "+", "?"].contains(&token.to_string().as_str());
    let mut tokens = tokens.into_iter();
    let mut found = Vec::new();
    while let Some(token) = tokens.next() {
        found.push(match token {
            TokenTree::Punct(sign) if sign.as_char() == '$' => match tokens.next() {
                Some(TokenTree::Group(group)) => {
                    let separator = tokens.next().filter(|token| !is_operator(token));
                    if separator.is_some() {
                        tokens.next();
                    }
                    Piece::Repetition(pieces(group.stream(), is_pattern), separator)
                }
                Some(TokenTree::Ident(name)) if name != "crate" => {
                    let fragment = is_pattern.then(|| tokens.nth(1)).flatten();
                    Piece::Variable(name.to_string(), fragment.map(|kind| kind.to_string()))
                }
                other => Piece::Token(other.unwrap_or(sign.into())),
            },
            TokenTree::Group(group) => {
                Piece::Group(group.delimiter(), pieces(group.stream(), is_pattern))
            }
            token => Piece::Token(token),
        });
    }
    found
}

fn capture(pattern: &[Piece], input: ParseStream<'_>) -> syn::Result<Captures> {
    let mut captures = Captures::new();
    for piece in pattern {
        match piece {
            Piece::Token(expected) => expect(expected, input)?,
            Piece::Group(delimiter, inner) => match input.parse()? {
                TokenTree::Group(group) if group.delimiter() == *delimiter => {
                    let matcher = |input: ParseStream<'_>| capture(inner, input);
                    captures.extend(matcher.parse2(group.stream())?);
                }
                _ => return Err(input.error("expected a group")),
            },
            Piece::Variable(name, kind) => {
                let tokens = fragment(kind.as_deref().unwrap_or_default(), input)?;
                captures.insert(name.clone(), Capture::Tokens(tokens));
            }
            Piece::Repetition(inner, separator) => {
                let mut rounds = Vec::new();
                while !input.is_empty() {
                    let ahead = input.fork();
                    let separator = separator.as_ref().filter(|_| !rounds.is_empty());
                    let separated = separator.map_or(Ok(()), |token| expect(token, &ahead));
                    let Ok(round) = separated.and_then(|()| capture(inner, &ahead)) else {
                        break;
                    };
                    input.advance_to(&ahead);
                    rounds.push(round);
                }
                for name in variables(inner) {
                    let each = rounds.iter_mut().filter_map(|round| round.remove(name));
                    captures.insert(name.clone(), Capture::Repeated(each.collect()));
                }
            }
        }
    }
    Ok(captures)
}

fn expect(expected: &TokenTree, input: ParseStream<'_>) -> syn::Result<()> {
    if input.parse::<TokenTree>()?.to_string() == expected.to_string() {
        Ok(())
    } else {
        Err(input.error("unexpected token"))
    }
}

fn fragment(kind: &str, input: ParseStream<'_>) -> syn::Result<TokenStream> {
    fn parse<T: syn::parse::Parse + ToTokens>(input: ParseStream<'_>) -> syn::Result<TokenStream> {
        input.parse().map(T::into_token_stream)
    }
    match kind {
        "expr" => parse::<syn::Expr>(input),
        "ident" => syn::Ident::parse_any(input).map(ToTokens::into_token_stream),
        "item" => parse::<syn::Item>(input),
        "literal" => parse::<syn::Lit>(input),
        "meta" => parse::<syn::Meta>(input),
        "pat_param" => syn::Pat::parse_single(input).map(ToTokens::into_token_stream),
        "path" => parse::<syn::Path>(input),
        "ty" => parse::<syn::Type>(input),
        "vis" => parse::<syn::Visibility>(input),
        _ => parse::<TokenTree>(input),
    }
}

fn variables(pieces: &[Piece]) -> Vec<&String> {
    let names = pieces.iter().flat_map(|piece| match piece {
        Piece::Token(_) => Vec::new(),
        Piece::Variable(name, _) => vec![name],
        Piece::Group(_, inner) | Piece::Repetition(inner, _) => variables(inner),
    });
    names.collect()
}

fn substitute(template: &[Piece], captures: &Captures) -> Result<TokenStream> {
    let mut output = TokenStream::new();
    for piece in template {
        match piece {
            Piece::Token(token) => token.to_tokens(&mut output),
            Piece::Group(delimiter, inner) => {
                Group::new(*delimiter, substitute(inner, captures)?).to_tokens(&mut output);
            }
            Piece::Variable(name, _) => match captures.get(name) {
                Some(Capture::Tokens(tokens)) => tokens.to_tokens(&mut output),
                _ => bail!("`${name}` has no single value"),
            },
            Piece::Repetition(inner, separator) => {
                let mut repeated = Vec::new();
                let mut round = Captures::new();
                for name in variables(inner) {
                    match captures.get(name) {
                        Some(Capture::Repeated(each)) => repeated.push((name, each)),
                        single => round.extend(single.map(|one| (name.clone(), one.clone()))),
                    }
                }
                let rounds = repeated.iter().map(|(_, each)| each.len()).min();
                for index in 0..rounds.unwrap_or_default() {
                    for (name, each) in &repeated {
                        round.insert((*name).clone(), each[index].clone());
                    }
                    let separator = separator.as_ref().filter(|_| index > 0);
                    let tokens = substitute(inner, &round)?;
                    output.extend(quote!(#separator #tokens));
                }
            }
        }
    }
    Ok(output)
}
