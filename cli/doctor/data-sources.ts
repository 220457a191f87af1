/**
 * Provides the functions through which `weave doctor` reads the state of the host and the router.
 * Each function throws if its data is unavailable. The check is then reported as skipped, and
 * cannot pass by accident.
 */
import {
  AllowRuleEndpoints,
  ExitNodeEndpoints,
  PublicationEndpoints,
  ROUTE_CHECK_ENDPOINT,
} from '../../lib/api/allow-and-route-endpoints.ts';
import { FirewallProbeEndpoints, type ProbePacket } from '../../lib/api/probe-endpoints.ts';
import type { RouterStatusReport } from '../../lib/api/status-report.ts';
import { WorkloadEndpoints } from '../../lib/api/workload-endpoints.ts';
import type { Problem } from '../../lib/core/problem.ts';
import { checkLiveness } from '../check-peer-liveness.ts';
import type { CommandContext } from '../command-interface.ts';

export function createDoctorDataSources({ host, router, printNote }: CommandContext) {
  return {
    ...host.inspector,
    /** Returns the router's report, or null if no router is running. */
    report: async () => {
      if (!(await router.isRunning())) return null;
      await checkLiveness({ router, printNote }, true);
      return await router.report();
    },
    /** Returns the reason why the router is not ready, or null if it is ready. */
    notReadyReason: () => router.notReadyReason(),
    vmPorts: async () => (await router.call(WorkloadEndpoints.vmCheck, {})).checks,
    routes: (report: RouterStatusReport) => checkRoutes(router, report),
    publications: async () => (await router.call(PublicationEndpoints.check, {})).checks,
    attachments: async () => (await router.call(WorkloadEndpoints.attachments, {})).attachments,
    exposures: async () => (await router.call(WorkloadEndpoints.exposures, {})).exposures,
    probeFirewall: async (packets: readonly ProbePacket[]) =>
      (await router.call(FirewallProbeEndpoints.probe, { packets })).verdicts,
    probeRuleTargets: async () => (await router.call(AllowRuleEndpoints.probe, {})).results,
    /** Queries the router's DNS server, and throws a `CliCommandError` if it does not respond. */
    queryDns: async (name: string) => host.queryDnsServer(name, await router.dnsAddressAndPort()),
    /** Resolves a hostname to all its addresses, IPv4 first, or to none if that fails. */
    resolve: (name: string) => host.resolveAllAddresses(name),
    probePeer: (peer: string) => host.probePeer(peer),
    /**
     * Lists the resources, such as interfaces, that a stopped router left on this host. Each entry
     * has the form `KIND: NAME`.
     */
    leftovers: () => host.findLeftovers(),
  };
}

export type DoctorDataSources = ReturnType<typeof createDoctorDataSources>;

/** Asks the router to probe the LAN routes and the exit node that this host uses. */
export async function checkRoutes(
  router: CommandContext['router'],
  report: RouterStatusReport,
): Promise<Problem[]> {
  const [lans, exitNode] = await Promise.all([
    report.lanRoutes ? router.call(ROUTE_CHECK_ENDPOINT, {}) : null,
    report.exitNodes?.summary ? router.call(ExitNodeEndpoints.check, {}) : null,
  ]);
  return [...(lans?.checks ?? []), ...(exitNode?.checks ?? [])];
}
