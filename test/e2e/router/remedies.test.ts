/**
 * Tests that the commands suggested in error messages work when pasted. Runs the fast scenarios in
 * test/support/remedies.ts.
 *
 * @tools busybox iptables ufw
 */
import { playRemedies } from '../../support/remedies.js';

playRemedies(true);
