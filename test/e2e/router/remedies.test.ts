/**
 * Printed advice works when it is pasted: the cheap half of test/support/remedies.ts.
 *
 * @tools busybox iptables ufw
 */
import { playRemedies } from '../../support/remedies.js';

playRemedies(true);
