/**
 * Checks that the fixes suggested in error messages work when pasted into a shell. This file runs
 * the slow cases from support/remedies.ts.
 *
 * @suite explore
 * @tools busybox iptables ufw
 */
import { testSuggestedFixes } from '../support/remedies.ts';

testSuggestedFixes(false);
