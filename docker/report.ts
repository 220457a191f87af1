/** The parts of the report about container engines. Source: docs/reference/http-api.md 8. */
import { basename } from 'node:path/posix';
import type { Report, ReportDocker } from '../api/report.js';
import type { DockerConfig } from './options.js';

export interface DockerReportInput {
  /** null: it does not run. */
  readonly plugin: DockerConfig | null;
  /** Where the API proxy listens; null: it does not run. */
  readonly proxy: readonly string[] | null;
  /** Names of the running containers on networks of the plugin. */
  readonly containers: readonly string[];
  /** Kept for stopped containers. */
  readonly reservedAddresses: number;
}

export function reportPlugin({ plugin }: DockerReportInput): Report['Plugin'] {
  if (plugin === null) return undefined;
  const { globalSocket, meshSocket, managed } = plugin;
  // Engines call drivers like their sockets.
  const driver = (path: string | null): string => basename(path ?? '', '.sock');
  return {
    Config: {
      Socket: globalSocket ?? '',
      MeshSocket: meshSocket ?? '',
      Enable: managed === null,
      EnableV2: managed !== null,
    },
    DriverName: driver(globalSocket),
    MeshDriverName: driver(meshSocket),
  };
}

export const reportProxy = ({ proxy }: DockerReportInput): Report['Proxy'] =>
  proxy === null ? undefined : { Addresses: proxy };

export const reportContainers = (input: DockerReportInput): ReportDocker => ({
  Containers: input.containers,
  Reserved: input.reservedAddresses,
});
