//! Finds out whether a script runs one of the known application servers, and what else it runs.

use std::ffi::CStr;

use ext_php_rs::ffi::{
    ext_php_rs_executor_globals, ext_php_rs_sapi_globals, zend_class_entry, zend_hash_str_find_ptr_lc,
};

const SERVER_CLASSES: [&str; 6] = [
    "Swoole\\Server",
    "Swoole\\Coroutine\\Server",
    "Swoole\\Coroutine\\Http\\Server",
    "OpenSwoole\\Server",
    "OpenSwoole\\Coroutine\\Http\\Server",
    "Workerman\\Worker",
];

/// Whether the script has an object of a server's class. The class alone says nothing: queue workers load Swoole too.
/// It only reads, and runs no autoloader. Call it only while a script runs.
pub fn exists() -> bool {
    // SAFETY: a script runs, so this thread's tables exist. The handles from 1 to below `top` are initialised. Each is
    // a live object, unless its lowest bit marks it as free.
    unsafe {
        let globals = ext_php_rs_executor_globals();
        let (classes, objects) = ((*globals).class_table, &(*globals).objects_store);
        let find = |name: &str| {
            zend_hash_str_find_ptr_lc(classes, name.as_ptr().cast(), name.len()).cast::<zend_class_entry>().as_ref()
        };
        let has_instance = |class: &zend_class_entry| {
            let all = (1..objects.top as usize).map(|handle| *objects.object_buckets.add(handle));
            all.filter(|object| object.addr() & 1 == 0).any(|object| (*object).instance_of(class))
        };
        !objects.object_buckets.is_null() && SERVER_CLASSES.into_iter().filter_map(find).any(has_instance)
    }
}

/// See [`crate::bridge::SCRIPT_NAME`]. `artisan serve` and `artisan queue:work` are two programs.
pub fn script_name() -> Vec<u8> {
    // SAFETY: the globals of this thread exist while a script runs. The command line has `argc` C strings in `argv`.
    let argument = |at: usize| unsafe {
        let request = &(*ext_php_rs_sapi_globals()).request_info;
        (at < request.argc as usize).then(|| CStr::from_ptr(*request.argv.add(at)).to_bytes())
    };
    let file = argument(0).and_then(|path| path.rsplit(|byte| *byte == b'/').next());
    [file, argument(1).filter(|it| !it.starts_with(b"-"))].map(Option::unwrap_or_default).join(&b' ')
}
