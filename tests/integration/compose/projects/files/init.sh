#!/bin/sh
createdb reports
