//! Turns signatures into Zend's function entries and argument info.

use std::ffi::CStr;
use std::ptr;

use ext_php_rs::args::ArgInfo;
use ext_php_rs::ffi::{IS_ARRAY, IS_DOUBLE, IS_FALSE, IS_LONG, IS_NULL, IS_STRING, IS_VOID, MAY_BE_BOOL, zend_type};
use ext_php_rs::zend::FunctionEntry;

use super::handler::FunctionHandler;

/// A PHP union type as a bit mask.
type Mask = u32;

pub const NULL: Mask = 1 << IS_NULL;
pub const FALSE: Mask = 1 << IS_FALSE;
pub const INT: Mask = 1 << IS_LONG;
pub const FLOAT: Mask = 1 << IS_DOUBLE;
pub const STRING: Mask = 1 << IS_STRING;
pub const ARRAY: Mask = 1 << IS_ARRAY;
pub const VOID: Mask = 1 << IS_VOID;
pub const BOOL: Mask = MAY_BE_BOOL;

/// Name, type and default value.
pub struct Parameter(pub &'static CStr, pub Mask, pub Option<&'static CStr>);

/// A signature with its handler.
pub struct Function {
    pub name: &'static CStr,
    pub handler: FunctionHandler,
    pub parameters: &'static [Parameter],
    pub returns: Mask,
}

/// Argument info of one function: a header with the return type, then each parameter.
pub type ArgInfos = Box<[ArgInfo]>;

/// Returns the function entries, with a terminator, and the argument info that they point into.
pub fn build<'a>(functions: impl Iterator<Item = &'a Function>) -> (Box<[FunctionEntry]>, Box<[ArgInfos]>) {
    let (mut entries, mut infos) = (Vec::new(), Vec::new());
    for function in functions {
        let info = arg_info(function);
        let mut entry = FunctionEntry::end();
        entry.fname = function.name.as_ptr();
        entry.handler = Some(function.handler);
        entry.arg_info = info.as_ptr();
        entry.num_args = function.parameters.len() as u32;
        entries.push(entry);
        infos.push(info);
    }
    entries.push(FunctionEntry::end());
    (entries.into(), infos.into())
}

fn arg_info(function: &Function) -> ArgInfos {
    let required = function.parameters.iter().filter(|parameter| parameter.2.is_none()).count();
    let head = ArgInfo {
        // The first element's name is the number of required parameters (zend_internal_function_info).
        name: ptr::without_provenance(required),
        type_: of(function.returns),
        default_value: ptr::null(),
    };
    let parameters = function.parameters.iter().map(|Parameter(name, mask, default)| ArgInfo {
        name: name.as_ptr(),
        type_: of(*mask),
        default_value: default.map_or(ptr::null(), CStr::as_ptr),
    });
    std::iter::once(head).chain(parameters).collect()
}

fn of(mask: Mask) -> zend_type {
    zend_type { ptr: ptr::null_mut(), type_mask: mask }
}
