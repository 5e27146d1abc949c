//! Loads a schema and its imports, each given as text or as a base64 `FileDescriptorProto`.
//!
//! An import that is neither a reference nor built in is tolerated unless a field needs one of its
//! types: schemas often import files only for their options.

use std::collections::HashSet;
use std::sync::LazyLock;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use prost::Message;
use prost_reflect::DescriptorPool;

use super::ast::{File, Node, Setting};
use super::descriptor::FileProto;
use super::error::{invalid, within};
use super::from_descriptor::{self, Source};
use super::options::Interpreter;
use super::types::{ROOT, Types};
use super::{builtin, link, source};
use crate::budget::Budget;
use crate::limits::{charge, descriptor_bytes, parsed_bytes, unmetered};
use crate::{Error, Import, SchemaType, Strictness};

/// Also returns whether the text is a descriptor.
pub(super) fn compile(
    text: &str,
    imports: &[Import],
    strictness: Strictness,
) -> Result<(File, Types, bool), Error> {
    let (root, is_descriptor) = parse(text)?;
    let mut files = vec![(String::new(), root)];
    let mut known = HashSet::new();
    // Of two versions of a file, the later one is nearer to the schema.
    for Import { name, text } in imports.iter().rev() {
        if known.insert(name.clone()) {
            let (file, _) = parse(text).map_err(|error| within(name, error))?;
            files.push((name.clone(), file));
        }
    }
    let (mut missing, mut next) = (Vec::new(), 0);
    while let Some((_, file)) = files.get(next) {
        let paths = file.imports.iter().map(|(_, path)| path.clone());
        let paths: Vec<_> = paths.filter(|it| known.insert(it.clone())).collect();
        for path in paths {
            match built_in(&path)? {
                Some(file) => files.push((path, file)),
                None => missing.push(path),
            }
        }
        next += 1;
    }
    let types = link::link(&files).map_err(|error| match (&error, missing.first()) {
        (Error::Invalid(_), Some(path)) => {
            invalid!("{error}, and the import '{path}' is not among the references")
        }
        _ => error,
    })?;
    let (_, mut file) = files.swap_remove(ROOT);
    if is_descriptor {
        match decode_options(&mut file, &types) {
            // A custom option can contradict its reference. Records do not depend on it.
            Err(Error::Invalid(_)) if strictness == Strictness::Stored => {}
            result => result?,
        }
        qualify(&mut file, &types)?;
    }
    Ok((file, types, is_descriptor))
}

/// Returns the tree, and whether the text is a descriptor.
fn parse(text: &str) -> Result<(File, bool), Error> {
    let text = text.trim_start_matches('\u{feff}');
    let Some(descriptor) = descriptor(text) else {
        return Ok((source::parse(text)?, false));
    };
    let mut file = from_descriptor::read(descriptor, Source::Descriptor)?;
    // Linking depends on standard options, such as `map_entry`.
    decode_options(&mut file, &Types::default())?;
    Ok((file, true))
}

/// The Python and .NET clients register descriptors, and some registries return them as is.
fn descriptor(text: &str) -> Option<FileProto> {
    let encoded = BASE64_STANDARD.decode(text.trim().replace(['\r', '\n'], ""));
    let file = FileProto::decode(&encoded.ok()?[..]).ok()?;
    // Some words are base64 for a message that has only unknown fields.
    (file.encoded_len() > 0).then_some(file)
}

fn built_in(path: &str) -> Result<Option<File>, Error> {
    if let Some(text) = builtin::source(path) {
        charge(parsed_bytes(SchemaType::Protobuf, &text))?;
        return source::parse(&text).map(Some);
    }
    let Some(file) = DescriptorPool::global().get_file_by_name(path) else {
        return Ok(None);
    };
    let encoded = file.encode_to_vec();
    charge(descriptor_bytes(&encoded))?;
    let file = FileProto::decode(&encoded[..]).map_err(invalid)?;
    // These files have no option that matters, except `map_entry`.
    from_descriptor::read(file, Source::Text(&[])).map(Some)
}

/// Interprets options with the extensions of `types`.
pub(super) fn interpreter(types: &Types) -> Result<Interpreter<'_>, Error> {
    static STANDARD: LazyLock<Result<Types, Error>> = LazyLock::new(|| {
        unmetered(|| link::link(&[(String::new(), source::parse(builtin::STANDARD_OPTIONS)?)]))
    });
    Ok(Interpreter {
        standard: STANDARD.as_ref().map_err(Error::clone)?,
        types,
        budget: Budget::protobuf(),
    })
}

fn decode_options(file: &mut File, types: &Types) -> Result<(), Error> {
    let interpreter = interpreter(types)?;
    file.visit(&mut |scope, node| {
        if let Node::Options(owner, options) = node {
            let decoded = interpreter.decode(owner, scope, &options.encoded)?;
            options.settings.retain(Setting::is_pseudo);
            options.settings.extend(decoded);
        }
        Ok(())
    })
}

/// Replaces the name of each defined type with its full name, with a leading dot.
pub(super) fn qualify(file: &mut File, types: &Types) -> Result<(), Error> {
    let budget = Budget::protobuf();
    file.visit(&mut |scope, node| {
        if let Node::TypeName(name) = node
            && let Some(found) = types.find_type((ROOT, scope), name, &budget)?
        {
            *name = format!(".{}", types.name(found.item));
        }
        Ok(())
    })
}
