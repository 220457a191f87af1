/**
 * Printed advice works when it is pasted: the rows of support/remedies.ts that take minutes.
 *
 * @tools busybox iptables ufw
 */
import { playRemedies } from '../support/remedies.js';

playRemedies(false);
