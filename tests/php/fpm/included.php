<?php
// Tests include, prepend and append this file. A refused request must not show its output.
echo '[', basename(__FILE__), ']';
