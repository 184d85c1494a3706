//! Reads the workspace's crates and their non-test code, for tests of the code structure.

use std::path::{Path, PathBuf};
use std::process::Command;

use proc_macro2::{Delimiter, Group, Spacing, TokenStream, TokenTree};
use serde::Deserialize;
use syn::parse::{ParseStream, Parser};
use syn::{Attribute, Item, Lit};

use crate::make_target::checkout;

#[derive(Deserialize)]
pub(crate) struct Package {
    pub(crate) name: String,
    pub(crate) manifest_path: PathBuf,
    pub(crate) dependencies: Vec<Dependency>,
    targets: Vec<Target>,
}

#[derive(Deserialize)]
pub(crate) struct Dependency {
    pub(crate) name: String,
    /// `dev`, `build`, or none for a normal dependency.
    pub(crate) kind: Option<String>,
    /// Only the crates of this repository have a path.
    pub(crate) path: Option<PathBuf>,
}

#[derive(Deserialize)]
struct Target {
    kind: Vec<String>,
    src_path: PathBuf,
}

impl Package {
    pub(crate) fn all() -> Vec<Package> {
        let mut cargo = Command::new(env!("CARGO"));
        cargo.args(["metadata", "--format-version=1", "--no-deps", "--offline"]);
        let output = cargo.current_dir(checkout()).output().expect("run cargo");
        assert!(output.status.success(), "{output:?}");
        let metadata: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
        Vec::deserialize(&metadata["packages"]).expect("cargo lists the packages")
    }

    pub(crate) fn named(name: &str) -> Package {
        Package::all().into_iter().find(|package| package.name == name).expect(name)
    }

    /// Returns the source files of the library and binary targets.
    pub(crate) fn sources(&self) -> Vec<Source> {
        let targets = self.targets.iter().filter(|it| it.kind == ["lib"] || it.kind == ["bin"]);
        targets.flat_map(|it| read(&it.src_path, it.src_path.parent().unwrap(), "crate")).collect()
    }
}

/// Reads the file of `module`, and those of its submodules, which are in `directory`.
fn read(file: &Path, directory: &Path, module: &str) -> Vec<Source> {
    let text = std::fs::read_to_string(file).unwrap_or_else(|error| panic!("{file:?}: {error}"));
    let source = Source::parse(module, &text);
    let mut sources = Vec::new();
    for item in &source.items {
        let Item::Mod(syn::ItemMod { ident, content: None, .. }) = item else { continue };
        let directory = directory.join(ident.to_string());
        let beside = directory.with_extension("rs");
        let file = if beside.exists() { beside } else { directory.join("mod.rs") };
        sources.extend(read(&file, &directory, &format!("{module}::{ident}")));
    }
    sources.push(source);
    sources
}

/// A Rust source file, without its comments and its `#[cfg(test)]` items.
#[derive(Default)]
pub(crate) struct Source {
    /// For example, `crate::log::entry`.
    pub(crate) module: String,
    pub(crate) items: Vec<Item>,
    /// All paths and single names. `super` is resolved, and `a::{b, c}` gives `a::b` and `a::c`.
    pub(crate) paths: Vec<String>,
    /// The receiver and the method of each call like `self.apply(…)`.
    pub(crate) calls: Vec<(String, String)>,
    pub(crate) strings: Vec<String>,
}

impl Source {
    pub(crate) fn parse(module: &str, text: &str) -> Source {
        let tokens = product_tokens.parse_str(text).expect(module);
        let items = syn::parse2::<syn::File>(tokens.clone()).expect(module).items;
        let mut source = Source { module: module.to_owned(), items, ..Source::default() };
        source.collect(tokens, "");
        source
    }

    /// Collects the paths, method calls and strings in `tokens`. Uses tokens because a syntax tree
    /// does not expose macro arguments.
    fn collect(&mut self, tokens: TokenStream, prefix: &str) {
        use TokenTree::{Group, Ident, Literal, Punct};
        let tokens = Vec::from_iter(tokens);
        let mut path = prefix.to_owned();
        for index in 0..tokens.len() {
            if let [Ident(receiver), Punct(dot), Ident(method), Group(args), ..] = &tokens[index..]
                && dot.as_char() == '.'
                && args.delimiter() == Delimiter::Parenthesis
            {
                self.calls.push((receiver.to_string(), method.to_string()));
            }
            match &tokens[index..] {
                [Ident(name), Punct(next), ..]
                    if next.as_char() == ':' && next.spacing() == Spacing::Joint =>
                {
                    path += &format!("{name}::");
                    continue;
                }
                [Punct(colon), ..] if colon.as_char() == ':' => continue,
                [Group(group), ..] => self.collect(group.stream(), &path),
                [Literal(literal), ..] => {
                    if let Lit::Str(string) = Lit::new(literal.clone()) {
                        self.strings.push(string.value());
                    }
                }
                [Punct(_), ..] if path.is_empty() => {}
                // A path ends with a name, with `*`, or with the `<` of its type arguments.
                _ => self.paths.push(resolve(&self.module, &format!("{path}{}", tokens[index]))),
            }
            path = prefix.to_owned();
        }
    }
}

fn resolve(module: &str, path: &str) -> String {
    match (module.rsplit_once("::"), path.strip_prefix("super::")) {
        (Some((parent, _)), Some(rest)) if rest.starts_with("super::") => resolve(parent, rest),
        (Some((parent, _)), Some(rest)) => format!("{parent}::{rest}"),
        _ => path.to_owned(),
    }
}

/// Removes doc comments, and the items and fields that have `#[cfg(test)]`.
fn product_tokens(input: ParseStream) -> syn::Result<TokenStream> {
    let is_for_tests = |it: &Attribute| {
        it.path().is_ident("cfg") && it.parse_args::<syn::Ident>().is_ok_and(|it| it == "test")
    };
    let mut tokens = Vec::new();
    input.call(Attribute::parse_inner)?;
    while !input.is_empty() {
        let attributes = input.fork().call(Attribute::parse_outer).unwrap_or_default();
        if attributes.iter().any(is_for_tests) {
            if input.fork().parse::<syn::Stmt>().is_ok() {
                input.parse::<syn::Stmt>()?;
            } else {
                while !input.is_empty() && input.parse::<TokenTree>()?.to_string() != "," {}
            }
        } else if attributes.first().is_some_and(|it| it.path().is_ident("doc")) {
            input.parse::<syn::Token![#]>()?;
            input.parse::<Group>()?;
        } else {
            tokens.push(match input.parse()? {
                TokenTree::Group(group) => {
                    Group::new(group.delimiter(), product_tokens.parse2(group.stream())?).into()
                }
                token => token,
            });
        }
    }
    Ok(TokenStream::from_iter(tokens))
}
