/** Builds the `Plugin` section of the report. Source: docs/weave-net-2/http-api.md 8. */
import { basename } from 'node:path/posix';
import type { RouterStatusReport } from '../../lib/api/status-report.js';
import type { DockerConfig } from './options.js';

export function buildPluginReport({
  globalSocket,
  meshSocket,
}: DockerConfig): RouterStatusReport['Plugin'] {
  // Docker names a driver after its socket file.
  const driver = (path: string | null): string => basename(path ?? '', '.sock');
  return {
    Config: {
      Socket: globalSocket ?? '',
      MeshSocket: meshSocket ?? '',
      Enable: true,
      EnableV2: false,
    },
    DriverName: driver(globalSocket),
    MeshDriverName: driver(meshSocket),
  };
}
