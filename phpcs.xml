<?xml version="1.0"?>
<ruleset name="ephpm_kv">
    <description>PSR-12. scripts/lint-scripts.sh picks the files, and fails for warnings too.</description>
    <rule ref="PSR12"/>
    <!-- A program or a test may declare functions and call them. The library may not. -->
    <rule ref="PSR1.Files.SideEffects">
        <include-pattern>*/php/src/*</include-pattern>
    </rule>
    <!-- A phpt test is one file, with all its classes. -->
    <rule ref="PSR1.Classes.ClassDeclaration">
        <exclude-pattern>*\.phpt*</exclude-pattern>
    </rule>
</ruleset>
