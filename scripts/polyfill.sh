#!/usr/bin/env bash
# Runs php-tests/ with the polyfill of php/ in the place of the module. Ends with "N passed, N failed".
set -euo pipefail
cd "$(dirname "$0")/.."
root=$PWD
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
ln -s "$root/php" "$work/php"
cp -r php-tests "$work"
cd "$work/php-tests"

# Removes the tests of features that the polyfill lacks:
rm {cluster,disabled_cluster,log,network}*.phpt # the cluster and the node
rm {exec,fork,runtime,signals}*.phpt            # state that processes share
rm {ini,namespace,secret}*.phpt                 # entries of php.ini (it reads enabled, memory, value_max and zone)
rm {examples,module_info,phpinfo}*.phpt         # phpinfo, and PHP processes that load the module
rm session*.phpt                                # the native session handler
rm memory*.phpt                                 # eviction by kind, and its log lines
rm bailout.phpt                                 # out of memory during a copy: the polyfill copies no values
rm {null_arguments,warning_handler}.phpt        # userland functions cannot coerce null to a string or raise E_WARNING

# Makes the EXTENSIONS sections require an extension that every PHP has.
sed -i 's/^ephpm_kv$/standard/' ./*.phpt
"$root/scripts/phpt.sh" -d extension_dir="$work" -d auto_prepend_file="$root/php/tests/polyfill.php" "$work/php-tests"
