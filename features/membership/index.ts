/** Starts the services that admit, track, name and remove the members of the network. */

import type { NetworkWideOptions } from '../../lib/api/join/join-endpoints.ts';
import { hasMembers, type MembershipContext } from './context.ts';
import { ExpiryService, findLinkFault } from './expiry-service.ts';
import { HandOverService } from './hand-over-service.ts';
import { confirmOwnNameWhenSynced, renameHost } from './host-naming.ts';
import {
  createHandOverRoute,
  createJoinRoute,
  createJoinTokenRoutes,
  createMemberApiRoutes,
} from './http-routes.ts';
import { JoinAdmission } from './join-admission.ts';
import { JoinListener } from './join-listener.ts';
import { JoinTokenService } from './join-token-service.ts';
import { buildMembersReport, readMemberDirectory } from './member-directory.ts';
import { MembershipMonitor } from './membership-monitor.ts';
import { type RejoiningRouter, RejoinService } from './rejoin-service.ts';
import { RemovalAndRotationService } from './removal-and-rotation-service.ts';
import { isUnderlayLinkUp } from './underlay-link.ts';

export { findForkWarning, findNetworkRejectionReason } from './membership-monitor.ts';
export { type ConfiguredPassword, MembershipStore } from './membership-store.ts';
export { PASSWORD_OUTDATED } from './problems.ts';

const MEMBER_POLL_INTERVAL_MS = 1_000;
const MEMBER_CHECK_INTERVAL_MS = 30_000;

/**
 * Starts admitting hosts and tracking the members. Call this before the mesh starts.
 */
export function startMembership(
  context: MembershipContext & { readonly networkOptions: NetworkWideOptions },
): void {
  const { config, env, runner, membershipStore } = context;
  const joinTokens = new JoinTokenService(context);
  const admission = new JoinAdmission(context, joinTokens, context.networkOptions);
  const listener = new JoinListener(context, admission);
  runner.acceptJoinClients(listener.protocol);
  runner.addCounters(() => listener.counters);
  context.register({
    routes: createJoinTokenRoutes(joinTokens, context.authority, context.names?.domain),
  });
  if (!hasMembers(context)) return;

  const changeContext = { ...context, joinTokens };
  const service = new RemovalAndRotationService(changeContext);
  context.register({ routes: [createHandOverRoute(new HandOverService(changeContext))] });
  const monitor = new MembershipMonitor(context);
  const isLinkUp = () => isUnderlayLinkUp([config.bridge, ...config.dockerBridges]);
  env.health.watch(() => findLinkFault(context, isLinkUp));
  const expiry = new ExpiryService(context, isLinkUp);
  env.scheduler.every(MEMBER_POLL_INTERVAL_MS, 'ephemeral hosts', () => expiry.poll(), true);
  confirmOwnNameWhenSynced(context);
  env.scheduler.every(MEMBER_POLL_INTERVAL_MS, 'membership changes', () => monitor.poll());
  env.scheduler.every(MEMBER_CHECK_INTERVAL_MS, 'network members', () => {
    membershipStore.updatePasswordFile();
    // This saves the nicknames of the hosts that are online.
    readMemberDirectory(context);
  });
  context.register({
    takeEvents: () => monitor.takeEvents(),
    routes: createMemberApiRoutes(service, (request) => {
      context.authority.assertAdmin();
      const reply = renameHost(context, request);
      context.names?.updateHostName();
      readMemberDirectory(context);
      return reply;
    }),
    report: () => ({ members: buildMembersReport(context) }),
  });
}

/** Lets this router join the network with a token while it is running. */
export function startRejoining(context: MembershipContext, router: RejoiningRouter): void {
  const service = new RejoinService(context, router);
  context.env.scheduler.every(MEMBER_POLL_INTERVAL_MS, 'certificate of this host', () =>
    service.poll(),
  );
  context.register({ routes: [createJoinRoute(service)] });
}
