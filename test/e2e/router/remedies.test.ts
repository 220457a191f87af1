/**
 * Tests that the commands suggested in error messages work when pasted. Runs the fast scenarios in
 * test/support/remedies.ts.
 *
 * @tools busybox iptables ufw
 */
import { testSuggestedFixes } from '../../support/remedies.ts';

testSuggestedFixes(true);
