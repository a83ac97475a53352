//! Finds out whether a script runs one of the known application servers.

use ext_php_rs::ffi::{ext_php_rs_executor_globals, zend_class_entry, zend_hash_str_find_ptr_lc};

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
