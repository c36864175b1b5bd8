"""Checks of the backups that the inventory names."""
