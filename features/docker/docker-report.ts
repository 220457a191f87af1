/** Builds the Docker section of the report. Source: docs/weave-net-2/http-api.md 8. */
import { basename } from 'node:path/posix';
import type { ReportSection } from '../../lib/api/router-feature.js';
import type { RouterStatusReport } from '../../lib/api/status-report.js';
import type { DockerConfig } from './options.js';

export interface DockerStatus {
  /** The configuration of the network plugin, or null if the plugin is not running. */
  readonly plugin: DockerConfig | null;
  /** The names of the running containers on the plugin's networks. */
  readonly containers: readonly string[];
}

export function buildDockerReport({ plugin, containers }: DockerStatus): ReportSection {
  return {
    legacySections: { Plugin: plugin === null ? undefined : pluginReport(plugin) },
    extendedFields: { Docker: { Containers: containers } },
  };
}

function pluginReport({ globalSocket, meshSocket }: DockerConfig): RouterStatusReport['Plugin'] {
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
