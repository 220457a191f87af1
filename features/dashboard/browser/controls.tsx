/** The small components that several parts of the dashboard use: cards, buttons and icons. */
import { type ComponentChildren, createContext } from 'preact';
import { useContext, useId, useState } from 'preact/hooks';
import type { HealthLevel, HostStatusSummary } from '../../../lib/api/network-overview.ts';

/** Provides the function that selects a host, or deselects it if it is already selected. */
export const ToggleHost = createContext<(host: HostStatusSummary) => void>(() => {});

export function Card({ title, children }: { title: string; children: ComponentChildren }) {
  const titleId = useId();
  return (
    <section aria-labelledby={titleId}>
      <h2 id={titleId}>{title}</h2>
      {children}
    </section>
  );
}

export function HostButton({ host }: { host: HostStatusSummary | undefined }) {
  const toggleHost = useContext(ToggleHost);
  if (host === undefined) return <>unknown</>;
  return (
    <button type="button" onClick={() => toggleHost(host)}>
      {host.nickname}
    </button>
  );
}

/**
 * A button that copies its own text. `navigator.clipboard` is not used because it requires HTTPS or
 * localhost.
 */
export function CopyButton({ children }: { children: ComponentChildren }) {
  const [isCopied, setCopied] = useState(false);
  const copy = (button: Element): void => {
    getSelection()?.selectAllChildren(button);
    if (!document.execCommand('copy')) return;
    getSelection()?.removeAllRanges();
    setCopied(true);
  };
  return (
    <button
      type="button"
      class="copy"
      title={isCopied ? 'Copied' : 'Copy'}
      onClick={({ currentTarget }) => copy(currentTarget)}
      onBlur={() => setCopied(false)}
    >
      {children}
    </button>
  );
}

export const Command = ({ text }: { text: string }) => (
  <CopyButton>
    <code>{text}</code>
  </CopyButton>
);

/**
 * The SVG marker of a health level. Each level has its own shape, for users who cannot distinguish
 * the colours.
 */
export function StatusMarker({ level }: { level: HealthLevel }) {
  if (level === 'fault') return <path class="mark" d="M-5 -5L5 5M5 -5L-5 5" />;
  if (level === 'warning') return <path class="mark" d="M0 -7L7.5 6H-7.5Z" />;
  return <circle class="mark" r={5.5} />;
}

export const StatusIcon = ({ level, state = '' }: { level: HealthLevel; state?: string }) => (
  <svg class={`icon ${level} ${state}`} viewBox="-9 -9 18 18" aria-hidden="true">
    <StatusMarker level={level} />
  </svg>
);
