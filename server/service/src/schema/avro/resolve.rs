//! Decides whether one Avro schema can read what another writes.
//!
//! Each pair of a writer's and a reader's type is visited once, from a work list, so neither recursive types
//! nor long chains of references use stack.

use std::collections::{HashMap, HashSet};
use std::mem::discriminant;
use std::ptr;

use apache_avro::Schema;
use apache_avro::schema::{RecordField, RecordSchema};
use apache_avro::schema_compatibility::SchemaCompatibility;

use super::Avro;
use super::units::Unit;
use super::{defaults, names};
use crate::schema::check::{Budget, Strictness};

/// One of the two schemas, with its named types.
pub(super) struct Side<'a> {
    pub(super) avro: &'a Avro,
    definitions: HashMap<&'a str, &'a Schema>,
}

impl<'a> Side<'a> {
    pub(super) fn new(avro: &'a Avro) -> Self {
        let (mut definitions, mut pending) = (HashMap::new(), vec![&avro.root]);
        while let Some(schema) = pending.pop() {
            match schema {
                Schema::Ref { .. } => continue,
                Schema::Record(record) => pending.extend(record.fields.iter().map(|field| &field.schema)),
                Schema::Union(union) => pending.extend(union.variants()),
                Schema::Array(array) => pending.push(&array.items),
                Schema::Map(map) => pending.push(&map.types),
                _ => {}
            }
            definitions.extend(schema.name().map(|name| (name.name(), schema)));
        }
        Self { avro, definitions }
    }

    /// Returns the definition of `schema` if it is a reference, and otherwise `schema`.
    pub(super) fn follow(&self, schema: &'a Schema) -> &'a Schema {
        match schema {
            Schema::Ref { name } => self.definitions.get(name.name()).copied().unwrap_or(schema),
            _ => schema,
        }
    }

    pub(super) fn full_name(&self, schema: &Schema) -> Option<&'a str> {
        self.avro.names.get(schema.name()?.name()).map(String::as_str)
    }

    fn describe(&self, schema: &Schema) -> String {
        match schema {
            Schema::Array(_) => "an array".to_owned(),
            Schema::Map(_) => "a map".to_owned(),
            Schema::Union(_) => "any type of the union".to_owned(),
            Schema::Fixed(fixed) => {
                format!("{} of {} bytes", self.full_name(schema).unwrap_or(""), fixed.size)
            }
            _ => self.full_name(schema).map_or_else(|| format!("{schema:?}").to_lowercase(), str::to_owned),
        }
    }
}

/// A type of the writer, and the type of the reader that must read it.
#[derive(Clone, Copy)]
struct Pair<'a> {
    written: &'a Schema,
    read: &'a Schema,
    /// The innermost field that contains both.
    field: Option<&'a str>,
}

/// Why a pair does not match. It is formatted only if it decides the check.
enum Mismatch<'a> {
    Types,
    NoDefault(&'a str),
    Units { field: &'a str, written: Unit, read: Unit },
    Budget(String),
}

struct Resolver<'a, 'b> {
    reader: Side<'a>,
    writer: Side<'a>,
    strictness: Strictness,
    budget: &'b mut Budget,
}

pub(super) fn can_read(
    reader: &Avro,
    writer: &Avro,
    strictness: Strictness,
    budget: &mut Budget,
) -> Result<(), String> {
    let mut resolver = Resolver { reader: Side::new(reader), writer: Side::new(writer), strictness, budget };
    let mut pending = vec![Pair { written: &writer.root, read: &reader.root, field: None }];
    let mut seen = HashSet::new();
    while let Some(pair) = pending.pop() {
        if seen.insert((ptr::from_ref(pair.written), ptr::from_ref(pair.read))) {
            pending
                .extend(resolver.expand(pair, false).map_err(|mismatch| resolver.explain(pair, mismatch))?);
        }
    }
    Ok(())
}

fn short(full_name: &str) -> &str {
    names::split(full_name).1
}

/// Returns `true` if both types are primitive, and `read` can read `written`.
fn is_promotable(written: &Schema, read: &Schema) -> bool {
    // The checker formats both types in full when they do not match, so it must not get large ones.
    let is_primitive = |schema: &Schema| {
        schema.name().is_none() && !matches!(schema, Schema::Array(_) | Schema::Map(_) | Schema::Union(_))
    };
    is_primitive(written) && is_primitive(read) && SchemaCompatibility::can_read(written, read).is_ok()
}

impl<'a> Resolver<'a, '_> {
    fn explain(&self, pair: Pair<'a>, mismatch: Mismatch<'a>) -> String {
        let (written, read) = (self.writer.describe(pair.written), self.reader.describe(pair.read));
        match (mismatch, pair.field) {
            (Mismatch::Budget(cause), _) => cause,
            (Mismatch::NoDefault(field), _) => {
                format!("field `{field}` of {read} is not written, and has no valid default")
            }
            (Mismatch::Units { field, written, read }, _) => {
                format!("in field `{field}`, {written} would be misread as {read}")
            }
            (Mismatch::Types, Some(field)) => {
                format!("in field `{field}`, {written} cannot be read as {read}")
            }
            (Mismatch::Types, None) => format!("{written} cannot be read as {read}"),
        }
    }

    fn spend(&mut self, steps: usize) -> Result<(), Mismatch<'a>> {
        self.budget.spend(steps).map_err(Mismatch::Budget)
    }

    fn pair(&self, written: &'a Schema, read: &'a Schema, field: Option<&'a str>) -> Pair<'a> {
        Pair { written: self.writer.follow(written), read: self.reader.follow(read), field }
    }

    /// Returns the full name of a type of the writer, after the reader's aliases are applied.
    fn renamed(&self, written: &Schema) -> Option<&'a str> {
        let name = self.writer.full_name(written)?;
        Some(self.reader.avro.aliases.get(name).map_or(name, String::as_str))
    }

    /// Checks the outermost level of `pair`, and returns the pairs inside it.
    ///
    /// With `is_trial`, a record is assumed to fit any record of a union, which bounds the recursion.
    fn expand(&mut self, pair: Pair<'a>, is_trial: bool) -> Result<Vec<Pair<'a>>, Mismatch<'a>> {
        self.spend(1)?;
        let Pair { written, read, field } = pair;
        let has_same_name = || self.has_same_short_name(written, read);
        match (written, read) {
            (Schema::Union(union), _) => {
                self.spend(union.variants().len())?;
                let opposite = match read {
                    Schema::Union(other) if other.variants().len() == union.variants().len() => {
                        other.variants()
                    }
                    _ => &[],
                };
                let mut pairs = Vec::new();
                for (index, branch) in union.variants().iter().enumerate() {
                    let twin = opposite.get(index).map(|other| self.pair(branch, other, field));
                    if !twin.map_or(Ok(false), |twin| self.is_moved(twin))? {
                        pairs.push(self.pair(branch, read, field));
                    }
                }
                Ok(pairs)
            }
            (_, Schema::Union(union)) => {
                let branch = self.select_branch(written, union.variants(), is_trial)?;
                Ok(vec![self.pair(written, branch, field)])
            }
            // Pulsar does not compare the names of records.
            (Schema::Record(from), Schema::Record(to)) => {
                self.pair_fields(from, to, self.renamed(written) == self.reader.full_name(read))
            }
            (Schema::Array(from), Schema::Array(to)) => Ok(vec![self.pair(&from.items, &to.items, field)]),
            (Schema::Map(from), Schema::Map(to)) => Ok(vec![self.pair(&from.types, &to.types, field)]),
            // Nor does it compare the symbols of enums.
            (Schema::Enum(_), Schema::Enum(_)) if has_same_name() => Ok(Vec::new()),
            (Schema::Fixed(from), Schema::Fixed(to)) if has_same_name() && from.size == to.size => {
                Ok(Vec::new())
            }
            _ if is_promotable(written, read) => Ok(Vec::new()),
            _ => Err(Mismatch::Types),
        }
    }

    /// Returns `true` if `pair` is the same enum or fixed type, whatever its namespace.
    fn is_moved(&mut self, Pair { written, read, .. }: Pair<'a>) -> Result<bool, Mismatch<'a>> {
        let is_alike = match (written, read) {
            (Schema::Enum(from), Schema::Enum(to)) => {
                self.spend(from.symbols.len())?;
                from.symbols == to.symbols
            }
            (Schema::Fixed(from), Schema::Fixed(to)) => from.size == to.size,
            _ => false,
        };
        Ok(is_alike && self.has_same_short_name(written, read))
    }

    fn has_same_short_name(&self, written: &Schema, read: &Schema) -> bool {
        self.renamed(written).map(short) == self.reader.full_name(read).map(short)
    }

    /// Pairs the fields of two records. Aliases of fields apply only between records of the same name.
    fn pair_fields(
        &mut self,
        written: &'a RecordSchema,
        read: &'a RecordSchema,
        uses_aliases: bool,
    ) -> Result<Vec<Pair<'a>>, Mismatch<'a>> {
        self.spend(written.fields.len() + read.fields.len() + read.lookup.len())?;
        let by_name: HashMap<_, _> = written.fields.iter().map(|field| (&field.name, field)).collect();
        let mut pairs = Vec::new();
        for field in &read.fields {
            let name = self.reader.avro.name_of(field);
            let aliases = if uses_aliases { field.aliases.as_slice() } else { &[] };
            self.spend(aliases.len())?;
            if let Some(&source) = [&field.name].into_iter().chain(aliases).find_map(|name| by_name.get(name))
            {
                self.check_units(source, field, name)?;
                pairs.push(self.pair(&source.schema, &field.schema, Some(name)));
                continue;
            }
            if !defaults::is_usable(&self.reader, field, self.strictness, self.budget)
                .map_err(Mismatch::Budget)?
            {
                return Err(Mismatch::NoDefault(name));
            }
        }
        Ok(pairs)
    }

    /// Fails if both fields have a unit, and it is not the same.
    fn check_units(
        &self,
        written: &RecordField,
        read: &RecordField,
        field: &'a str,
    ) -> Result<(), Mismatch<'a>> {
        // Like their defaults, the units of versions that are already stored are accepted.
        if self.strictness == Strictness::Stored {
            return Ok(());
        }
        match (self.writer.avro.unit_of(written), self.reader.avro.unit_of(read)) {
            (Some(written), Some(read)) if written != read => Err(Mismatch::Units { field, written, read }),
            _ => Ok(()),
        }
    }

    /// Returns the branch of the reader's union that reads `written`.
    ///
    /// That is the one with the same type and name, or else a record whose fields fit, or else a promotion.
    fn select_branch(
        &mut self,
        written: &'a Schema,
        branches: &'a [Schema],
        is_trial: bool,
    ) -> Result<&'a Schema, Mismatch<'a>> {
        self.spend(branches.len())?;
        let name = self.renamed(written);
        let branches = branches.iter().map(|branch| self.reader.follow(branch));
        let (mut alike, others): (Vec<_>, Vec<_>) =
            branches.partition(|branch| discriminant(*branch) == discriminant(written));
        if let Some(branch) = alike.iter().find(|branch| self.reader.full_name(branch) == name) {
            return Ok(branch);
        }
        if matches!(written, Schema::Record(_)) {
            alike.sort_by_cached_key(|branch| self.reader.full_name(branch).map(short) != name.map(short));
            for read in alike {
                if is_trial || self.fields_fit(Pair { written, read, field: None })? {
                    return Ok(read);
                }
            }
        }
        others.into_iter().find(|branch| is_promotable(written, branch)).ok_or(Mismatch::Types)
    }

    /// Returns `true` if two records match in their own fields, without looking further inside.
    fn fields_fit(&mut self, records: Pair<'a>) -> Result<bool, Mismatch<'a>> {
        let fields = self.expand(records, true);
        match fields
            .and_then(|fields| fields.into_iter().try_for_each(|pair| self.expand(pair, true).map(drop)))
        {
            Err(exhausted @ Mismatch::Budget(_)) => Err(exhausted),
            result => Ok(result.is_ok()),
        }
    }
}
