"""Code that checks of several areas share."""
