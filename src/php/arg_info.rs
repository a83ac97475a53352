//! Turns signatures into Zend's function entries and argument info.

use std::ptr;

use ext_php_rs::args::ArgInfo;
use ext_php_rs::ffi::{IS_ARRAY, IS_DOUBLE, IS_FALSE, IS_LONG, IS_NULL, IS_STRING, IS_VOID, MAY_BE_BOOL, zend_type};
use ext_php_rs::zend::FunctionEntry;

use super::ffi::leak_c_str;
use super::handler::FunctionHandler;

/// A PHP union type as a bit mask.
pub type Mask = u32;

pub const NULL: Mask = 1 << IS_NULL;
pub const FALSE: Mask = 1 << IS_FALSE;
pub const INT: Mask = 1 << IS_LONG;
pub const FLOAT: Mask = 1 << IS_DOUBLE;
pub const STRING: Mask = 1 << IS_STRING;
pub const ARRAY: Mask = 1 << IS_ARRAY;
pub const VOID: Mask = 1 << IS_VOID;
pub const BOOL: Mask = MAY_BE_BOOL;

/// A parameter of a [`Function`].
pub struct Parameter {
    pub name: &'static str,
    pub types: Mask,
    /// As PHP code; empty: the parameter is required.
    pub default: &'static str,
}

impl Parameter {
    /// How many arguments a call must have.
    pub fn count_required(parameters: &[Self]) -> usize {
        parameters.iter().filter(|parameter| parameter.default.is_empty()).count()
    }
}

/// A signature with its handler.
pub struct Function {
    pub name: &'static str,
    pub handler: FunctionHandler,
    pub parameters: &'static [Parameter],
    pub returns: Mask,
}

/// Argument info of one function: a header with the return type, then each parameter.
pub type ArgInfos = Box<[ArgInfo]>;

/// Returns the function entries, with a terminator, and the argument info that they point into.
pub fn build(functions: &[Function]) -> (Box<[FunctionEntry]>, Box<[ArgInfos]>) {
    let mut entries = Vec::new();
    let mut infos = Vec::new();
    for function in functions {
        let info = arg_info(function);
        let mut entry = FunctionEntry::end();
        entry.fname = leak_c_str(function.name).as_ptr();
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
    let head = ArgInfo {
        // The first element's name is the number of required parameters (zend_internal_function_info).
        name: ptr::without_provenance(Parameter::count_required(function.parameters)),
        type_: of(function.returns),
        default_value: ptr::null(),
    };
    let parameters = function.parameters.iter().map(|Parameter { name, types, default }| ArgInfo {
        name: leak_c_str(name).as_ptr(),
        type_: of(*types),
        default_value: if default.is_empty() { ptr::null() } else { leak_c_str(default).as_ptr() },
    });
    std::iter::once(head).chain(parameters).collect()
}

fn of(mask: Mask) -> zend_type {
    zend_type { ptr: ptr::null_mut(), type_mask: mask }
}
