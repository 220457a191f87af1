/** Fake reporter that serves a fixed report to the real status routes. */

import { fromServedReport } from '../../../lib/api/report-layout.ts';
import type { RouterStatusReport } from '../../../lib/api/status-report.ts';
import type { HealthProbeResult } from '../../../router/report/health-probe-handler.ts';
import type { ReportProvider } from '../../../router/report/http-routes.ts';
import type { ServedReport } from '../served-report.ts';

export function emptyReport(): ServedReport {
  return {
    Ready: true,
    Version: 'unreleased',
    VersionCheck: {
      Enabled: false,
      Success: false,
      NewVersion: '',
      NextCheckAt: '0001-01-01T00:00:00Z',
    },
    Router: {
      Protocol: 'weave',
      ProtocolMinVersion: 1,
      ProtocolMaxVersion: 2,
      Encryption: false,
      PeerDiscovery: true,
      Name: '82:00:00:00:00:01',
      NickName: 'host1',
      Port: 6783,
      Peers: [
        {
          Name: '82:00:00:00:00:01',
          NickName: 'host1',
          UID: 9856658877133865692n,
          ShortID: 524,
          Version: 0n,
          Connections: [],
        },
      ],
      UnicastRoutes: [],
      BroadcastRoutes: [],
      Connections: [],
      TerminationCount: 0,
      Targets: [],
      OverlayDiagnostics: {},
      TrustedSubnets: [],
      Interface: 'vethwe-tap (via TAP)',
      CaptureStats: {},
      MACs: [],
    },
    IPAM: undefined,
    DNS: undefined,
  };
}

export class FakeReporter implements ReportProvider {
  isReady = true;
  base: ServedReport = emptyReport();
  healthy: HealthProbeResult = { ok: true, text: 'ok' };
  readonly health = {
    checkReadiness: async (): Promise<HealthProbeResult> => this.healthy,
    checkLiveness: (): HealthProbeResult => this.healthy,
  };
  readonly #peers: { readonly targets: readonly string[] };

  /** @param peers Supplies the connection targets that the report lists. */
  constructor(peers: { readonly targets: readonly string[] } = { targets: [] }) {
    this.#peers = peers;
  }

  ready(): boolean {
    return this.isReady;
  }

  async report(): Promise<RouterStatusReport> {
    return { ...fromServedReport(this.base), targets: this.#peers.targets };
  }

  async metrics(): Promise<string> {
    return 'weave_ready 1\n';
  }

  publicMetrics(): Promise<string> {
    return this.metrics();
  }
}
