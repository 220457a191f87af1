/**
 * Defines the labels and units of the `npm run bench -- scale` metrics, and formats them as a
 * table.
 */
import { alignColumns } from '../report/table.ts';
import type { ScaleSimulationResult } from './grow.ts';

export interface ScaleMetric {
  readonly key: keyof ScaleSimulationResult;
  readonly label: string;
  readonly unit: string;
  /** The divisor that converts the measured value to the displayed unit. */
  readonly divisor: number;
  readonly digits: number;
}

const kilobytes = { unit: 'KB', divisor: 1_000, digits: 1 } as const;
const seconds = { unit: 's', divisor: 1_000, digits: 1 } as const;
const milliseconds = { unit: 'ms', divisor: 1, digits: 1 } as const;

/** The table columns. Traffic, heap and CPU values are per host. */
export const SCALE_METRICS: readonly ScaleMetric[] = [
  { key: 'hosts', label: 'hosts', unit: '', divisor: 1, digits: 0 },
  { key: 'links', label: 'links', unit: 'most', divisor: 1, digits: 0 },
  { key: 'oneMeshMs', label: 'initial convergence', ...seconds },
  { key: 'newcomerMs', label: 'host join', ...seconds },
  { key: 'deadMs', label: 'failure detection', ...seconds },
  { key: 'lossyMs', label: 'join with 5% loss', ...seconds },
  { key: 'fifthMs', label: '20% of hosts fail', ...seconds },
  { key: 'healedMs', label: 'partition recovery', ...seconds },
  { key: 'idleBytes', label: 'idle', ...kilobytes, unit: 'KB/min' },
  { key: 'nameBytes', label: 'new name', ...kilobytes },
  { key: 'newcomerBytes', label: 'host join', ...kilobytes },
  { key: 'deadBytes', label: 'host failure', ...kilobytes },
  { key: 'heapBytes', label: 'heap', unit: 'MB', divisor: 1_000_000, digits: 2 },
  { key: 'idleCpuMs', label: 'idle CPU', ...milliseconds, unit: 'ms/min' },
  { key: 'startCpuMs', label: 'startup CPU', ...milliseconds },
];

export function formatScaleTable(rows: readonly ScaleSimulationResult[]): string {
  const cells = rows.map((row) =>
    SCALE_METRICS.map(({ key, divisor, digits }) => (row[key] / divisor).toFixed(digits)),
  );
  return alignColumns([
    SCALE_METRICS.map(({ label }) => label),
    SCALE_METRICS.map(({ unit }) => unit),
    ...cells,
  ]);
}
