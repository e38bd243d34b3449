// Shared UI components.
export { ActionButton, Copy } from "./buttons";
export { Dialog, Field, FormDialog } from "./dialogs";
export { Icon, type IconName } from "./Icon";
export { Card, Empty, Facts, Loaded, Notice, Page, Tabs } from "./layout";
export { lazy } from "./lazy";
export { Search, useSearch } from "./Search";
export { Ago, Badge, Meter, type Tone, useNow } from "./status";
export { type Column, Table } from "./Table";
export { toast, Toasts } from "./toasts";
