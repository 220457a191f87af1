/** The context of LAN routes and exit nodes, and the helpers that both use. */
import type { MeshContext } from '../../host/context.ts';
import { RequestError } from '../../lib/core/errors.ts';
import { type Cidr, selectFamily } from '../../lib/core/ip.ts';
import type { FactsContext } from '../facts.ts';
import type { GatewayState } from './state.ts';

export type GatewayContext = MeshContext<unknown, GatewayState> & FactsContext;

/** Returns this host's IPv4 overlay addresses. */
export function listExposedCidrs({ host }: GatewayContext): Cidr[] {
  return selectFamily(4, host.exposedCidrs());
}

export const refusal = (problem: string): RequestError =>
  new RequestError('route-refused', `${problem}; nothing was changed`, 409);
