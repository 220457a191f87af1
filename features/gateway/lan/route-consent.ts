/**
 * Decides whether this host uses an advertised route. A route to a private range is used unless
 * the host has declined it. A route to a public range diverts Internet traffic, so it is used only
 * if the host has accepted it.
 */

import { PRIVATE_NETWORKS } from '../../../host/firewall/host-ruleset.js';
import { RequestError } from '../../../lib/core/errors.js';
import {
  type Cidr,
  cidrContains,
  cidrsOverlap,
  formatCidr,
  parseCidr,
} from '../../../lib/core/ip.js';
import { MAX_ROUTES } from './route-record.js';
import type { LanGatewayState } from './state.js';

type Choices = LanGatewayState['routeChoices'];

const contains = (outer: Cidr, inner: Cidr): boolean =>
  outer.prefixLength <= inner.prefixLength && cidrContains(outer, inner.address);

/**
 * Decides whether this host uses a route to `network`, based on the user's `weave route accept` and
 * `weave route decline` settings. The setting with the longest prefix that covers `network`
 * applies. If there is no such setting, a network that contains a declined subnet is declined too,
 * so that a gateway cannot bypass the setting by advertising a shorter prefix.
 */
export function decideRoute(choices: Choices, network: Cidr): 'used' | 'declined' | 'public' {
  const overlapping = Object.entries(choices)
    .map(([text, choice]) => ({ cidr: parseCidr(text), choice }))
    .filter(({ cidr }) => cidrsOverlap(cidr, network))
    .sort((a, b) => b.cidr.prefixLength - a.cidr.prefixLength);
  const covering = overlapping.find(({ cidr }) => contains(cidr, network));
  if (covering !== undefined) return covering.choice === 'accept' ? 'used' : 'declined';
  if (overlapping.some(({ choice }) => choice === 'decline')) return 'declined';
  return PRIVATE_NETWORKS.some((text) => contains(parseCidr(text), network)) ? 'used' : 'public';
}

/**
 * Returns a copy of `choices` in which `network` is accepted or declined. Earlier settings for
 * `network` and its subnets are removed.
 * @throws {RequestError} If there are too many choices.
 */
export function chooseRoute(choices: Choices, network: Cidr, choice: Choices[string]): Choices {
  const kept = Object.entries(choices).filter(([text]) => !contains(network, parseCidr(text)));
  if (kept.length >= MAX_ROUTES) {
    const message = `a host can accept or decline at most ${MAX_ROUTES} networks; use a shorter prefix`;
    throw new RequestError('route-refused', message, 409);
  }
  return { ...Object.fromEntries(kept), [formatCidr(network)]: choice };
}
