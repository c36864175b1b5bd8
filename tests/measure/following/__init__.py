"""An operator on hosts who types only what the screen offers. See docs/development/healing.md."""
