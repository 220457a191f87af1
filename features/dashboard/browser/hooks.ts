/** Preact hooks that follow the state of the browser: sizes, the colour scheme and the focus. */
import type { RefObject } from 'preact';
import { useLayoutEffect, useState } from 'preact/hooks';

/** Returns the width of an element in pixels, or 0 before it is first rendered. */
export function useWidth(element: RefObject<HTMLElement | null>): number {
  const [width, setWidth] = useState(0);
  useLayoutEffect(() => {
    const observer = new ResizeObserver(() => setWidth(element.current?.clientWidth ?? 0));
    if (element.current !== null) observer.observe(element.current);
    return () => observer.disconnect();
  }, [element]);
  return width;
}

export type Palette = Readonly<Record<'front' | 'ok' | 'warning' | 'fault', string>>;

function readPalette(): Palette {
  const style = getComputedStyle(document.documentElement);
  const read = (name: keyof Palette): string => style.getPropertyValue(`--${name}`);
  return { front: read('front'), ok: read('ok'), warning: read('warning'), fault: read('fault') };
}

/** Returns the style sheet's colours in the current colour scheme, for drawing on a canvas. */
export function usePalette(): Palette {
  const [palette, setPalette] = useState(readPalette);
  useLayoutEffect(() => {
    const scheme = matchMedia('(prefers-color-scheme: dark)');
    const update = (): void => setPalette(readPalette());
    scheme.addEventListener('change', update);
    return () => scheme.removeEventListener('change', update);
  }, []);
  return palette;
}

/**
 * Restores the keyboard focus after each render. In browsers without `Element.moveBefore`, an
 * element loses the focus when its row moves.
 */
export function useRetainedFocus(): void {
  const focused = document.activeElement as HTMLElement | null;
  useLayoutEffect(() => {
    if (document.activeElement === document.body) focused?.focus({ preventScroll: true });
  });
}
