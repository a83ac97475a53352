//! Encodes and decodes the messages by which a host compares its copies with those of its peers.

use bytes::{BufMut, BytesMut};
use kv_store::placement::SLOTS;
use kv_store::store::{CELLS_PER_SLOT, Cell, Mark};

use super::{put_wants, wants};
use crate::wire::WireError;
use crate::wire::body::{KEY_LEN_MIN, Reader, put_key, put_list, put_option, put_ttl};
use crate::wire::message::{Compare, ComparedPage, Differences, RaisedKey, SurveyPage};

pub(super) fn put_survey_page(out: &mut BytesMut, page: &SurveyPage) {
    put_mark(out, &page.mark);
    put_list(out, &page.digests, |out, (cell, digest)| {
        out.put_u32_le(*cell);
        out.put_u64_le(*digest);
    });
    put_option(out, page.next, |out, next| out.put_u32_le(next));
}

pub(super) fn survey_page(r: &mut Reader) -> Result<SurveyPage, WireError> {
    Ok(SurveyPage { mark: mark(r)?, digests: r.list(12, |r| Ok((cell(r)?, r.u64()?)))?, next: r.option(cell)? })
}

pub(super) fn put_differences(out: &mut BytesMut, asked: &Differences) {
    out.put_u64_le(asked.cursor);
    put_mark(out, &asked.mark);
    put_cells(out, &asked.cells);
}

pub(super) fn differences(r: &mut Reader) -> Result<Differences, WireError> {
    Ok(Differences { cursor: r.u64()?, mark: mark(r)?, cells: cells(r)? })
}

pub(super) fn put_cells(out: &mut BytesMut, cells: &[(u16, u16)]) {
    put_list(out, cells, |out, (slot, cells)| {
        out.put_u16_le(*slot);
        out.put_u16_le(*cells);
    });
}

pub(super) fn cells(r: &mut Reader) -> Result<Vec<(u16, u16)>, WireError> {
    let cells_of_slot = |r: &mut Reader| match r.u16()? {
        slot if usize::from(slot) < SLOTS => Ok((slot, r.u16()?)),
        _ => Err(r.invalid("slot")),
    };
    r.list_up_to(SLOTS, 4, cells_of_slot)
}

pub(super) fn put_compare(out: &mut BytesMut, asked: &Compare) {
    put_option(out, asked.entries, |out, entries| out.put_u64_le(entries));
    out.put_u32_le(asked.first);
    put_wants(out, asked.wants.as_ref());
}

pub(super) fn compare(r: &mut Reader) -> Result<Compare, WireError> {
    Ok(Compare { entries: r.option(Reader::u64)?, first: cell(r)?, wants: wants(r)? })
}

pub(super) fn put_compared(out: &mut BytesMut, page: &ComparedPage) {
    out.put_u64_le(page.followed.to_bits());
    put_list(out, &page.cells, |out, cell| {
        out.put_u32_le(cell.number);
        out.put_u64_le(cell.digest);
        out.put_u64_le(cell.term.to_bits());
        put_ttl(out, cell.expiry);
    });
    put_option(out, page.next, |out, next| out.put_u32_le(next));
}

pub(super) fn compared(r: &mut Reader) -> Result<ComparedPage, WireError> {
    let summary = |r: &mut Reader| {
        Ok(Cell { number: cell(r)?, digest: r.u64()?, term: r.term()?, expiry: r.option(Reader::ttl)? })
    };
    Ok(ComparedPage { followed: r.stamp()?, cells: r.list(21, summary)?, next: r.option(cell)? })
}

pub(super) fn put_raised_keys(out: &mut BytesMut, keys: &[RaisedKey]) {
    put_list(out, keys, |out, raised| {
        put_key(out, &raised.key);
        out.put_u64_le(raised.fingerprint);
        out.put_u8(raised.is_whole.into());
    });
}

pub(super) fn raised_keys(r: &mut Reader) -> Result<Vec<RaisedKey>, WireError> {
    r.list(KEY_LEN_MIN + 9, |r| Ok(RaisedKey { key: r.key()?, fingerprint: r.u64()?, is_whole: r.flag()? }))
}

pub(super) fn cell(r: &mut Reader) -> Result<u32, WireError> {
    match r.u32()? {
        cell if (cell as usize) < SLOTS * CELLS_PER_SLOT => Ok(cell),
        _ => Err(r.invalid("cell")),
    }
}

fn put_mark(out: &mut BytesMut, mark: &Mark) {
    mark.0.iter().for_each(|revision| out.put_u32_le(*revision));
}

fn mark(r: &mut Reader) -> Result<Mark, WireError> {
    let mut revisions = [0; Mark::LEN];
    for revision in &mut revisions {
        *revision = r.u32()?;
    }
    Ok(Mark(Box::new(revisions)))
}
